// The device "cuda" in host memory: its streams, its allocator, and the counters that tests read.
#pragma once

#include <ATen/detail/CUDAHooksInterface.h>
#include <Python.h>
#include <c10/core/CPUAllocator.h>
#include <c10/core/CachingDeviceAllocator.h>
#include <c10/core/impl/DeviceGuardImplInterface.h>
#include <unistd.h>

namespace simulation {
using namespace c10;

constexpr int GPUS = 8;
constexpr StreamId DEFAULT_STREAM = 0;

thread_local DeviceIndex current_device = 0;  // as in CUDA, each new thread begins on GPU 0
thread_local StreamId current_streams[GPUS];
thread_local int kernel_depth = 0;  // the copies with which the CPU runs a kernel are not counted

std::atomic<StreamId> last_stream;
std::atomic<bool> is_stalled;   // the default stream waits for a collective that never ends
std::atomic<int64_t> contexts;  // one bit for each GPU
std::atomic<int64_t> synchronizations;
std::atomic<int64_t> bytes_to_host;

Device gpu(int index = -1) { return Device(kCUDA, index < 0 ? current_device : index); }

void synchronize(bool follows_default_stream) {
  ++synchronizations;
  if (!follows_default_stream || !is_stalled) return;
  PyThreadState* thread = PyGILState_Check() ? PyEval_SaveThread() : nullptr;
  while (is_stalled) usleep(10'000);
  if (thread) PyEval_RestoreThread(thread);
}

void synchronize_current_stream(int device) { synchronize(current_streams[device] == DEFAULT_STREAM); }

struct Guard final : impl::DeviceGuardImplInterface {
  // An event is the address of one of these.
  static inline char completed_event;
  static inline char stalled_event;

  DeviceType type() const override { return kCUDA; }
  DeviceIndex deviceCount() const noexcept override { return GPUS; }
  Device getDevice() const override { return gpu(); }
  void setDevice(Device device) const override { uncheckedSetDevice(device); }
  void uncheckedSetDevice(Device device) const noexcept override { current_device = gpu(device.index()).index(); }
  Device exchangeDevice(Device device) const override {
    Device before = gpu();
    setDevice(device);
    return before;
  }

  Stream getStream(Device device) const override {
    device = gpu(device.index());
    return Stream(Stream::UNSAFE, device, current_streams[device.index()]);
  }
  Stream getDefaultStream(Device device) const override { return Stream(Stream::DEFAULT, gpu(device.index())); }
  Stream getNewStream(Device device, int) const override { return Stream(Stream::UNSAFE, gpu(device.index()), ++last_stream); }
  Stream getStreamFromGlobalPool(Device device, bool) const override { return getNewStream(device, 0); }
  Stream exchangeStream(Stream stream) const override {
    Stream before = getStream(stream.device());
    current_streams[stream.device_index()] = stream.id();
    return before;
  }
  bool queryStream(const Stream& stream) const override { return !is_stalled || stream.id() != DEFAULT_STREAM; }

  void record(void** event, const Stream& stream, DeviceIndex, EventFlag) const override {
    *event = queryStream(stream) ? &completed_event : &stalled_event;
  }
  void block(void*, const Stream&) const override {}
  bool queryEvent(void* event) const override { return !is_stalled || event != &stalled_event; }

  void synchronizeStream(const Stream& stream) const override { synchronize(stream.id() == DEFAULT_STREAM); }
  void synchronizeEvent(void* event) const override { synchronize(event == &stalled_event); }
  void synchronizeDevice(DeviceIndex) const override { synchronize(true); }
};
C10_REGISTER_GUARD_IMPL(CUDA, Guard);

struct Usage {
  std::atomic<int64_t> bytes;
  std::atomic<int64_t> peak_bytes;
};
Usage device_usage;
Usage host_usage;
Usage kernel_usage;

// Precedes each allocation.
struct alignas(64) Header {
  Usage* usage;
  size_t bytes;
};

void release(void* data) {
  if (!data) return;
  Header* header = static_cast<Header*>(data) - 1;
  header->usage->bytes -= header->bytes;
  free(header);
}

DataPtr allocate_counted(size_t bytes, Device device, Usage& usage) {
  if (!bytes) return {nullptr, nullptr, release, device};
  size_t blocks = bytes / sizeof(Header) + 2;
  auto* header = static_cast<Header*>(aligned_alloc(alignof(Header), blocks * sizeof(Header)));
  TORCH_CHECK_WITH(OutOfMemoryError, header, "cannot allocate ", bytes, " bytes");
  *header = {&usage, bytes};
  usage.bytes += bytes;
  usage.peak_bytes = std::max<int64_t>(usage.peak_bytes, usage.bytes);
  return {header + 1, header + 1, release, device};
}

struct DeviceMemory final : DeviceAllocator {
  DataPtr allocate(size_t bytes) override {
    if (bytes) contexts |= 1 << current_device;
    return allocate_counted(bytes, gpu(), device_usage);
  }
  void copy_data(void* to, const void* from, size_t bytes) const override { memcpy(to, from, bytes); }
  bool initialized() override { return true; }
  void emptyCache(MempoolId_t) override {}
  void recordStream(const DataPtr&, Stream) override {}
  CachingDeviceAllocator::DeviceStats getDeviceStats(DeviceIndex) override { return {}; }
  void resetAccumulatedStats(DeviceIndex) override {}
  void resetPeakStats(DeviceIndex) override {}
} device_memory;
REGISTER_ALLOCATOR(kCUDA, &device_memory);

struct HostMemory final : Allocator {
  DataPtr allocate(size_t bytes) override { return allocate_counted(bytes, kCPU, kernel_depth ? kernel_usage : host_usage); }
  DeleterFnPtr raw_deleter() const override { return release; }
  void copy_data(void* to, const void* from, size_t bytes) const override { memcpy(to, from, bytes); }
} host_memory;
}  // namespace simulation

namespace at {
struct CUDAHooks : CUDAHooksInterface {
  CUDAHooks(CUDAHooksArgs) {}
  void init() const override {}
  bool isBuilt() const override { return true; }
  bool isAvailable() const override { return true; }
  bool hasCUDA() const override { return true; }
  bool hasPrimaryContext(DeviceIndex index) const override { return simulation::contexts >> index & 1; }
  DeviceIndex deviceCount() const override { return simulation::GPUS; }
  DeviceIndex getCurrentDevice() const override { return simulation::current_device; }
  DeviceIndex current_device() const override { return simulation::current_device; }
  bool isPinnedPtr(const void*) const override { return true; }
  Allocator* getPinnedMemoryAllocator() const override { return &simulation::host_memory; }
  Allocator* getCUDADeviceAllocator() const override { return &simulation::device_memory; }
};
REGISTER_CUDA_HOOKS(CUDAHooks);
}  // namespace at
