package main

import (
	"math/rand"
	"sync/atomic"
)

// poolBytes is the distance at which values repeat: more than a store compresses together.
const poolBytes = 8 << 20

var (
	pool      string
	poolTaken int64
)

// fillPool draws the random bytes before the measurement, whose cores the servers share.
func fillPool() {
	data := make([]byte, poolBytes+*valSize)
	rand.New(rand.NewSource(1)).Read(data)
	pool = string(data)
}

// randomValue returns the next -val bytes. A value that compresses would favour raftkv, because etcd does not compress.
func randomValue() string {
	at := int(atomic.AddInt64(&poolTaken, int64(*valSize)) % poolBytes)
	return pool[at : at+*valSize]
}
