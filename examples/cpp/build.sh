#!/usr/bin/env bash
# Generates a C++ client from the .proto files of the installed raftkv, and builds `add` in the current folder.
# On Debian: apt-get install g++ pkg-config libgrpc++-dev libprotobuf-dev protobuf-compiler-grpc
set -euo pipefail
protos=$(python -c 'import raftkv.pb; print(raftkv.pb.get_include())')
mkdir -p generated
protoc -I "$protos" --cpp_out=generated etcd/{kv,auth,rpc}.proto raftkv/update.proto
protoc -I "$protos" --grpc_out=generated --plugin=protoc-gen-grpc="$(command -v grpc_cpp_plugin)" raftkv/update.proto
read -ra libraries < <(pkg-config --cflags --libs grpc++ protobuf)
g++ -std=c++17 -I generated -o add "$(dirname "$0")/add.cc" generated/*/*.cc "${libraries[@]}"
