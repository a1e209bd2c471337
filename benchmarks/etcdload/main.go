// etcdload drives any server that speaks the etcd v3 API with etcd's own Go client and prints one
// JSON line: throughput, latency quantiles in milliseconds, and errors.
//
//	etcdload -endpoints H:P,H:P,H:P -op put -conns 10 -clients 100 -dur 10s
//
// Closed loop: each client sends its next request after the response to the previous one. Open loop (-offered R): R requests
// per second are due, independent of the responses. Latency is measured from the time at which a request was due, so that a
// stall also counts for the requests that it delayed.
package main

import (
	"flag"
	"fmt"
	"math/rand"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/pkg/transport"
)

var (
	endpoints = flag.String("endpoints", "127.0.0.1:2379", "comma-separated client endpoints")
	op        = flag.String("op", "put", strings.Join(operations(), " | "))
	conns     = flag.Int("conns", 10, "gRPC connections")
	clients   = flag.Int("clients", 100, "concurrent clients (watch: watchers; keepalive: leases)")
	dur       = flag.Duration("dur", 10*time.Second, "how long to run (load: until all keys are there)")
	valSize   = flag.Int("val", 256, "value size in bytes")
	keys      = flag.Int("keys", 10000, "size of the key space")
	batch     = flag.Int("batch", 100, "load only: puts in one transaction")
	offered   = flag.Float64("offered", 0, "requests per second, open loop (0: closed loop)")
	rate      = flag.Float64("rate", 0, "watch only: writes per second (0: as fast as one writer can)")
	caFile    = flag.String("cacert", "", "use TLS, and trust this authority")
	certFile  = flag.String("cert", "", "the clients' certificate, which names their user")
	keyFile   = flag.String("key", "", "its key")
)

func operations() []string {
	return []string{
		"put", "range", "srange", "txn", "mixed", "scan", "list", "count", "page",
		"load", "watch", "fanout", "reach", "keepalive", "renew", "storm", "lock", "gap",
	}
}

func keyNumber(n int) string { return fmt.Sprintf("bench/%08d", n) }

func key(r *rand.Rand) string { return keyNumber(r.Intn(*keys)) }

// dial returns -conns clients, which send their requests to all endpoints in turn.
func dial() []*clientv3.Client { return dialTo(strings.Split(*endpoints, ",")) }

func dialTo(endpoints []string) []*clientv3.Client {
	config := clientv3.Config{Endpoints: endpoints, DialTimeout: 5 * time.Second}
	if *caFile != "" {
		var err error
		config.TLS, err = transport.TLSInfo{TrustedCAFile: *caFile, CertFile: *certFile, KeyFile: *keyFile}.ClientConfig()
		exitOn(err)
	}
	var cs []*clientv3.Client
	for i := 0; i < *conns; i++ {
		c, err := clientv3.New(config)
		exitOn(err)
		cs = append(cs, c)
	}
	return cs
}

func exitOn(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func main() {
	flag.Parse()
	fillPool()
	rec := &recorder{}
	switch *op {
	case "load":
		load(dial(), rec)
	case "watch":
		watch(dial(), rec)
	case "fanout":
		fanout(dial(), rec)
	case "reach":
		reach(dial(), rec)
	case "keepalive":
		keepalive(dial(), rec)
	case "renew":
		renew(rec)
	case "storm":
		storm(dial(), rec)
	case "lock":
		lock(dial(), rec)
	case "gap":
		gap(dial(), rec)
	default:
		step, known := steps()[*op]
		if !known {
			fmt.Fprintln(os.Stderr, "unknown -op", *op)
			os.Exit(2)
		}
		if *offered > 0 {
			rec.report(openLoop(dial(), rec, step), map[string]interface{}{"offered": *offered})
		} else {
			rec.report(closedLoop(dial(), rec, step), nil)
		}
	}
}
