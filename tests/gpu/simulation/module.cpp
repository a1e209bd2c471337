// What cuda.py calls. All parts form one translation unit, because torch's headers take most of the compiler's time.
#include <torch/csrc/utils/pybind.h>

#include "nccl.h"

using namespace simulation;

PYBIND11_MODULE(simulated_gpu, module) {
  at::globalContext().lazyInitDevice(kCUDA);
  SetCPUAllocator(&host_memory, /*priority=*/1);

  auto backend = py::module_::import("torch._C._distributed_c10d").attr("Backend");
  py::class_<Nccl, intrusive_ptr<Nccl>>(module, "Nccl", backend).def(py::init<intrusive_ptr<c10d::Backend>>());

  module.attr("GPUS") = GPUS;
  module.def("device", [] { return int(current_device); });
  module.def("set_device", [](int device) { current_device = device; });
  module.def("create_context", [](int device) { contexts |= 1 << device; });
  module.def("has_context", [](int device) { return bool(contexts >> device & 1); });
  module.def("stream", [](int device) { return current_streams[device]; });
  module.def("set_stream", [](int device, StreamId stream) { current_streams[device] = stream; });
  module.def("random_state", [](int device) { return std::pair(random_states[device].seed, random_states[device].offset); });
  module.def("set_random_state", [](int device, uint64_t seed, uint64_t offset) { random_states[device] = {seed, offset}; });
  module.def("resize_storage", resize_storage);

  module.def("synchronizations", [] { return synchronizations.load(); });
  module.def("bytes_to_host", [] { return bytes_to_host.load(); });
  module.def("host_bytes", [] { return host_usage.bytes.load(); });
  module.def("peak_host_bytes", [] { return host_usage.peak_bytes.load(); });
  module.def("device_bytes", [] { return device_usage.bytes.load(); });
  module.def("peak_device_bytes", [] { return device_usage.peak_bytes.load(); });
  module.def("reset_peaks", [] {
    host_usage.peak_bytes = host_usage.bytes.load();
    device_usage.peak_bytes = device_usage.bytes.load();
  });
}
