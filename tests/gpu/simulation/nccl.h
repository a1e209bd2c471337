// The backend "nccl" over gloo. As in NCCL, the loss of a peer raises nothing: the stream stalls until the abort, after which
// the program reads whatever the collective has left in its tensors.
#pragma once

#include <torch/csrc/distributed/c10d/Backend.hpp>
#include <torch/csrc/distributed/c10d/reducer_timer.hpp>

#include "kernels.h"

namespace simulation {
using namespace c10d;
using Tensors = std::vector<Tensor>;
using WorkPtr = intrusive_ptr<Work>;

template <typename Item>
std::vector<Item> on_host(const std::vector<Item>& items) {
  std::vector<Item> result;
  for (auto& item : items) result.push_back(on_host(item));
  return result;
}

// DDP needs a timer for each type of device.
struct NoTimer : Timer {
  NoTimer(Device) {}
  optional<int64_t> measureDifference(Timer::Event, Timer::Event) override { return 0; }
};
C10_REGISTER_TYPED_CLASS(TimerRegistry, kCUDA, NoTimer);

struct EnqueuedWork : Work {
  Tensors outputs;

  EnqueuedWork(Tensors tensors) : outputs(tensors) { finish(); }
  Tensors result() override { return outputs; }
  intrusive_ptr<ivalue::Future> getFuture() override {
    auto future = make_intrusive<ivalue::Future>(ListType::ofTensors());
    future->markCompleted(IValue(outputs));
    return future;
  }
};

struct Nccl : c10d::Backend {
  intrusive_ptr<c10d::Backend> gloo;
  uint64_t collectives = 0;
  optional<Device> device;
  std::atomic<bool> is_aborted{false};

  Nccl(intrusive_ptr<c10d::Backend> inner) : c10d::Backend(inner->getRank(), inner->getSize()), gloo(inner) {}
  const std::string getBackendName() const override { return "nccl"; }
  void setSequenceNumberForGroup() override {}
  uint64_t getSequenceNumberForGroup() override { return collectives; }

  void abort() override {
    is_aborted = true;
    is_stalled = false;
  }

  WorkPtr communicate(Tensors tensors, std::function<WorkPtr()> start) {
    TORCH_CHECK_WITH(DistBackendError, !is_aborted, "NCCL communicator was aborted on rank ", rank_);
    for (auto& tensor : tensors) {
      if (!device) device = getBoundDeviceId().value_or(tensor.device());
      TORCH_CHECK_WITH(DistBackendError, tensor.device() == *device, "NCCL on ", *device, " got a tensor on ", tensor.device());
      TORCH_CHECK_VALUE(tensor.is_non_overlapping_and_dense(), "NCCL needs dense tensors");
    }
    try {
      if (!is_stalled) start()->wait();
    } catch (const std::exception& error) {
      if (!strstr(error.what(), "gloo/transport")) throw;
      is_stalled = true;
      if (is_aborted) is_stalled = false;  // in this order, because another thread aborts
    }
    return make_intrusive<EnqueuedWork>(tensors);
  }

  WorkPtr collective(Tensors tensors, std::function<WorkPtr()> start) {
    ++collectives;
    return communicate(tensors, start);
  }

  WorkPtr barrier(const BarrierOptions&) override {
    WorkPtr work = collective({}, [&] { return gloo->barrier(); });
    synchronize(true);
    return work;
  }

  WorkPtr send(Tensors& tensors, int peer, int tag) override {
    auto host = on_host(tensors);
    return communicate(tensors, [&] { return gloo->send(host, peer, tag); });
  }

  WorkPtr recv(Tensors& tensors, int peer, int tag) override {
    auto host = on_host(tensors);
    return communicate(tensors, [&] { return gloo->recv(host, peer, tag); });
  }

  WorkPtr broadcast(Tensors& tensors, const BroadcastOptions& options) override {
    auto host = on_host(tensors);
    return collective(tensors, [&] { return gloo->broadcast(host, options); });
  }

  WorkPtr allreduce(Tensors& tensors, const AllreduceOptions& options) override {
    auto host = on_host(tensors);
    return collective(tensors, [&] { return gloo->allreduce(host, options); });
  }

  WorkPtr reduce(Tensors& tensors, const ReduceOptions& options) override {
    auto host = on_host(tensors);
    return collective(tensors, [&] { return gloo->reduce(host, options); });
  }

  WorkPtr allgather(std::vector<Tensors>& output, Tensors& input, const AllgatherOptions& options) override {
    auto to = on_host(output);
    auto from = on_host(input);
    return collective(input, [&] { return gloo->allgather(to, from, options); });
  }

  WorkPtr gather(std::vector<Tensors>& output, Tensors& input, const GatherOptions& options) override {
    auto to = on_host(output);
    auto from = on_host(input);
    return collective(input, [&] { return gloo->gather(to, from, options); });
  }

  WorkPtr scatter(Tensors& output, std::vector<Tensors>& input, const ScatterOptions& options) override {
    auto to = on_host(output);
    auto from = on_host(input);
    return collective(output, [&] { return gloo->scatter(to, from, options); });
  }

  WorkPtr allgather_into_tensor_coalesced(Tensors& output, Tensors& input, const AllgatherOptions& options) override {
    auto to = on_host(output);
    auto from = on_host(input);
    return collective(output, [&] { return gloo->allgather_into_tensor_coalesced(to, from, options); });
  }

  WorkPtr _allgather_base(Tensor& output, Tensor& input, const AllgatherOptions& options) override {
    auto to = on_host(output).view(-1);
    auto from = on_host(input).view(-1);
    return collective({output}, [&] { return gloo->_allgather_base(to, from, options); });
  }

  WorkPtr _reduce_scatter_base(Tensor& output, Tensor& input, const ReduceScatterOptions& options) override {
    auto to = on_host(output);
    auto from = on_host(input);
    return collective({output}, [&] { return gloo->_reduce_scatter_base(to, from, options); });
  }
};
}  // namespace simulation
