// Runs the operators of the simulated device with the CPU's kernels, and with CUDA's check of mixed devices.
#pragma once

#include <ATen/ATen.h>
#include <ATen/CPUGeneratorImpl.h>
#include <ATen/EmptyTensor.h>
#include <ATen/native/CPUFallback.h>
#include <torch/library.h>

#include "device.h"

namespace simulation {
using at::Tensor;
using std::optional;

// As in CUDA's Philox generator.
struct RandomState {
  uint64_t seed;
  uint64_t offset;
} random_states[GPUS];

// The same memory as a CPU tensor.
Tensor on_host(const Tensor& tensor) {
  if (tensor.is_cpu()) return tensor;
  return at::from_blob(tensor.data_ptr(), tensor.sizes(), tensor.strides(), tensor.options().device(kCPU));
}

Tensor empty(IntArrayRef size, optional<ScalarType> type, optional<Layout>, optional<Device> device, optional<bool>,
             optional<MemoryFormat> format) {
  DeviceGuard guard(gpu(device->index()));
  return at::detail::empty_generic(size, &device_memory, DispatchKeySet(DispatchKey::CUDA), dtype_or_default(type), format);
}

Tensor empty_strided(IntArrayRef size, IntArrayRef stride, optional<ScalarType> type, optional<Layout>, optional<Device> device,
                     optional<bool>) {
  DeviceGuard guard(gpu(device->index()));
  DispatchKeySet keys(DispatchKey::CUDA);
  return at::detail::empty_strided_generic(size, stride, &device_memory, keys, dtype_or_default(type));
}

void resize_storage(const Storage& storage, size_t bytes) {
  DeviceGuard guard(storage.device());
  DataPtr data = device_memory.allocate(bytes);
  if (bytes && storage.nbytes()) memcpy(data.get(), storage.data(), std::min(bytes, storage.nbytes()));
  storage.set_data_ptr_noswap(std::move(data));
  storage.set_nbytes(bytes);
}

void grow_storage(const Tensor& tensor) {
  auto bytes = at::detail::computeStorageNbytes(tensor.sizes(), tensor.strides(), tensor.itemsize(), tensor.storage_offset());
  if (bytes > tensor.storage().nbytes()) resize_storage(tensor.storage(), bytes);
}

const Tensor& resize_tensor(const Tensor& tensor, IntArrayRef size, optional<MemoryFormat>) {
  if (tensor.sizes() == size) return tensor;
  tensor.unsafeGetTensorImpl()->set_sizes_contiguous(size);
  grow_storage(tensor);
  return tensor;
}

Tensor& set_storage(Tensor& tensor, Storage storage, int64_t offset, IntArrayRef size, IntArrayRef stride) {
  TORCH_CHECK(storage.device() == tensor.device(), "a tensor on ", tensor.device(), " got a storage on ", storage.device());
  TensorImpl* inner = tensor.unsafeGetTensorImpl();
  inner->set_storage_keep_dtype(storage);
  inner->set_storage_offset(offset);
  if (stride.size() == size.size()) {
    inner->set_sizes_and_strides(size, stride);
  } else {
    inner->set_sizes_contiguous(size);
  }
  grow_storage(tensor);
  return tensor;
}

Tensor& copy_tensor(Tensor& to, const Tensor& from, bool non_blocking) {
  if (to.is_cpu() != from.is_cpu() && !kernel_depth) {
    if (to.is_cpu()) bytes_to_host += from.nbytes();
    if (!non_blocking) synchronize_current_stream((to.is_cpu() ? from : to).get_device());
  }
  on_host(to).copy_(on_host(from));
  return to;
}

Tensor copy_result(const Tensor& from, const Tensor& to) {
  on_host(resize_tensor(to, from.sizes(), {})).copy_(from);
  return to;
}

DeviceIndex common_device(const OperatorHandle& op, torch::jit::Stack* stack) {
  optional<Device> device;
  auto check = [&](const Tensor& tensor) {
    if (!tensor.defined() || (tensor.is_cpu() && !tensor.dim())) return;
    TORCH_CHECK(!device || *device == tensor.device(), op.schema().name(), " got tensors on ", *device, " and ", tensor.device());
    device = tensor.device();
  };
  for (auto& argument : torch::jit::last(stack, op.schema().arguments().size())) {
    if (argument.isTensor()) check(argument.toTensor());
    if (!argument.isTensorList()) continue;
    for (auto& tensor : argument.toTensorVector()) check(tensor);
  }
  return gpu(device ? device->index() : -1).index();
}

struct InKernel {
  InKernel() { ++kernel_depth; }
  ~InKernel() { --kernel_depth; }
};

// Makes the CPU's generator draw for that of a GPU.
struct DrawingFor {
  at::Generator cpu = at::detail::getDefaultCPUGenerator();
  Tensor before = cpu.get_state();

  DrawingFor(RandomState& state) {
    state.offset += 4;
    cpu.set_current_seed(state.seed * 1'000'003 + state.offset);
  }
  ~DrawingFor() { cpu.set_state(before); }
};

void run_kernel(const OperatorHandle& op, torch::jit::Stack* stack) {
  DeviceIndex device = common_device(op, stack);
  auto& name = op.schema().name();
  bool host_needs_result = name == "aten::_local_scalar_dense" || name == "aten::equal" || name == "aten::nonzero";
  if (host_needs_result) synchronize_current_stream(device);
  InKernel in_kernel;
  optional<DrawingFor> drawing;
  if (op.hasTag(at::Tag::nondeterministic_seeded)) drawing.emplace(random_states[device]);
  at::native::cpu_fallback(op, stack, /*error_on_views=*/true);
}

void run_view(const OperatorHandle& op, torch::jit::Stack* stack) { op.redispatchBoxed(DispatchKeySet(DispatchKey::CPU), stack); }

TORCH_LIBRARY_IMPL(_, CUDA, library) { library.fallback(torch::CppFunction::makeFromBoxedFunction<&run_kernel>()); }

TORCH_LIBRARY_IMPL(aten, CUDA, library) {
  library.impl("empty.memory_format", empty);
  library.impl("empty_strided", empty_strided);
  library.impl("copy_", copy_tensor);
  library.impl("resize_", resize_tensor);
  library.impl("set_.source_Storage_storage_offset", set_storage);
  library.impl("_copy_from_and_resize", copy_result);
  library.impl("record_stream", [](Tensor&, Stream) {});
  for (auto name : {"as_strided", "view", "_reshape_alias", "unfold", "view_as_real", "view_as_complex", "is_set_to",
                    "set_.source_Storage", "set_.source_Tensor"}) {
    library.impl(name, torch::CppFunction::makeFromBoxedFunction<&run_view>());
  }
  // These have composite kernels, which would take precedence over the fallback.
  for (auto name : {"native_layer_norm", "native_group_norm", "convolution", "convolution_backward"}) {
    library.impl(name, torch::CppFunction::makeFromBoxedFunction<&run_kernel>());
  }
}
}  // namespace simulation
