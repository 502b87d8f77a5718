package main

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pintle.test/bench/internal/measure"
)

// A scenario is a cluster of each system, on which its workloads run in order.
type scenario struct {
	members   int
	roundTrip time.Duration
	workloads []workload
}

type workload struct {
	name string
	// setup runs once, and refill before each run.
	setup, refill step
	// Clients send requests concurrently, and share the connections. Both default to one.
	clients, connections int
	// start prepares one client, and returns its request, which must check the response.
	start func(ctx context.Context, client *clientv3.Client, number int) (request, error)
	// isSingle makes a run one request.
	isSingle bool
}

type request = measure.Request

type step func(ctx context.Context, client *clientv3.Client) error

func (s step) run(ctx context.Context, c *cluster) error {
	if s == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, measure.StallTimeout)
	defer cancel()

	client, err := connect(c.endpoints[0])
	if err != nil {
		return err
	}
	defer client.Close()
	return s(ctx, client)
}

func (w workload) run(ctx context.Context, c *cluster, duration time.Duration) (measure.Result, error) {
	if err := w.refill.run(ctx, c); err != nil {
		return measure.Result{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, duration+measure.StallTimeout)
	defer cancel()

	endpoints, err := c.leaderFirst(ctx)
	if err != nil {
		return measure.Result{}, err
	}
	var connections []*clientv3.Client
	for i := range max(w.connections, 1) {
		client, err := connect(endpoints[i%len(endpoints)])
		if err != nil {
			return measure.Result{}, err
		}
		defer client.Close()
		// The client connects at its first request, which is not to be measured.
		if _, err := client.Get(ctx, "ready"); err != nil {
			return measure.Result{}, err
		}
		connections = append(connections, client)
	}

	var requests []request
	for number := range max(w.clients, 1) {
		send, err := w.start(ctx, connections[number%len(connections)], number)
		if err != nil {
			return measure.Result{}, err
		}
		requests = append(requests, send)
	}

	if w.isSingle {
		duration = 0
	}
	return measure.Run(ctx, c.pids(), requests, duration)
}
