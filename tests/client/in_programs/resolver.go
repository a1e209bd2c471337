// resolver ENDPOINT TARGET: starts two gRPC servers and prints their addresses in one line. Then it calls TARGET
// through etcd's resolver, and prints the address of the server that responds whenever that changes.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/naming/resolver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func serve() net.Addr {
	listener, server := must(net.Listen("tcp", "127.0.0.1:0")), grpc.NewServer()
	healthpb.RegisterHealthServer(server, health.NewServer())
	go server.Serve(listener)
	return listener.Addr()
}

func main() {
	fmt.Println(serve(), serve())
	builder := must(resolver.NewBuilder(must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:2]}))))
	servers := healthpb.NewHealthClient(must(grpc.Dial(os.Args[2], grpc.WithResolvers(builder), grpc.WithInsecure())))
	for last := ""; ; time.Sleep(10 * time.Millisecond) {
		var server peer.Peer
		_, err := servers.Check(context.Background(), &healthpb.HealthCheckRequest{}, grpc.WaitForReady(true), grpc.Peer(&server))
		if err == nil && server.Addr.String() != last {
			last = server.Addr.String()
			fmt.Println(last)
		}
	}
}
