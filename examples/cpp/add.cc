// add HOST:PORT KEY: atomically adds 1 to a counter, and prints the sum. build.sh builds it.
#include <grpcpp/grpcpp.h>

#include <chrono>
#include <iostream>

#include "raftkv/update.grpc.pb.h"

int main(int argc, char** argv) {
  if (argc != 3) {
    std::cerr << "usage: add HOST:PORT KEY\n";
    return 2;
  }
  raftkv::v1::UpdateRequest request;
  auto* change = request.add_changes();
  change->set_kind(raftkv::v1::Change::ADD);
  change->set_key(argv[2]);
  change->set_amount(1);

  auto stub = raftkv::v1::Updates::NewStub(grpc::CreateChannel(argv[1], grpc::InsecureChannelCredentials()));
  grpc::ClientContext context;
  context.set_deadline(std::chrono::system_clock::now() + std::chrono::seconds(10));
  raftkv::v1::UpdateResponse response;
  auto status = stub->Update(&context, request, &response);
  if (!status.ok() || response.results(0).refused()) {
    std::cerr << (status.ok() ? "the key holds no number" : status.error_message()) << "\n";
    return 1;
  }
  std::cout << response.results(0).number() << "\n";
}
