package main

import (
	"context"
	"os"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

const (
	// A cluster counts as quiet below this share of a core. Flushes and compactions would be charged to the next run.
	quietShare    = 0.1
	quietInterval = 300 * time.Millisecond
	quietTimeout  = 30 * time.Second
	// stallTimeout fails a run or a setup that hangs.
	stallTimeout = 20 * time.Minute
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

type request func() error

type step func(ctx context.Context, client *clientv3.Client) error

func (s step) run(ctx context.Context, c *cluster) error {
	if s == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()

	client, err := connect(c.endpoints[0])
	if err != nil {
		return err
	}
	defer client.Close()
	return s(ctx, client)
}

type result struct {
	perSecond float64
	// Latencies of the median request and of one client's first.
	median, first time.Duration
	// CPU time for each request.
	serverCPU, clientCPU time.Duration
	memoryBytes          int64
}

func measure(ctx context.Context, c *cluster, w workload, duration time.Duration) (result, error) {
	if err := w.refill.run(ctx, c); err != nil {
		return result{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, duration+stallTimeout)
	defer cancel()

	endpoints, err := c.leaderFirst(ctx)
	if err != nil {
		return result{}, err
	}
	var connections []*clientv3.Client
	for i := range max(w.connections, 1) {
		client, err := connect(endpoints[i%len(endpoints)])
		if err != nil {
			return result{}, err
		}
		defer client.Close()
		// The client connects at its first request, which is not to be measured.
		if _, err := client.Get(ctx, "ready"); err != nil {
			return result{}, err
		}
		connections = append(connections, client)
	}

	var requests []request
	for number := range max(w.clients, 1) {
		send, err := w.start(ctx, connections[number%len(connections)], number)
		if err != nil {
			return result{}, err
		}
		requests = append(requests, send)
	}

	if err := waitUntilQuiet(ctx, c); err != nil {
		return result{}, err
	}
	if w.isSingle {
		duration = 0
	}
	return measureRequests(c, requests, duration)
}

func measureRequests(c *cluster, requests []request, duration time.Duration) (result, error) {
	before, err := readClocks(c)
	if err != nil {
		return result{}, err
	}
	latencies, err := sendUntil(before.wall.Add(duration), requests)
	if err != nil {
		return result{}, err
	}
	after, err := readClocks(c)
	if err != nil {
		return result{}, err
	}
	memory, err := memoryBytes(c.pids()...)
	if err != nil {
		return result{}, err
	}

	count := len(latencies)
	return result{
		perSecond:   float64(count) / after.wall.Sub(before.wall).Seconds(),
		first:       latencies[0],
		median:      median(latencies),
		serverCPU:   (after.servers - before.servers) / time.Duration(count),
		clientCPU:   (after.client - before.client) / time.Duration(count),
		memoryBytes: memory,
	}, nil
}

type clocks struct {
	wall            time.Time
	servers, client time.Duration
}

func readClocks(c *cluster) (clocks, error) {
	servers, err := cpuTime(c.pids()...)
	if err != nil {
		return clocks{}, err
	}
	client, err := cpuTime(os.Getpid())
	return clocks{wall: time.Now(), servers: servers, client: client}, err
}

// sendUntil repeats each request in a goroutine of its own, at least once. It returns all latencies, client by client.
func sendUntil(deadline time.Time, requests []request) ([]time.Duration, error) {
	latencies := make([][]time.Duration, len(requests))
	var group errgroup.Group
	for number, send := range requests {
		group.Go(func() error {
			for len(latencies[number]) == 0 || time.Now().Before(deadline) {
				began := time.Now()
				if err := send(); err != nil {
					return err
				}
				latencies[number] = append(latencies[number], time.Since(began))
			}
			return nil
		})
	}
	err := group.Wait()
	return slices.Concat(latencies...), err
}

func waitUntilQuiet(ctx context.Context, c *cluster) error {
	deadline := time.Now().Add(quietTimeout)
	for time.Now().Before(deadline) && ctx.Err() == nil {
		before, err := cpuTime(c.pids()...)
		if err != nil {
			return err
		}
		time.Sleep(quietInterval)
		after, err := cpuTime(c.pids()...)
		if err != nil {
			return err
		}
		if (after - before).Seconds() < quietShare*quietInterval.Seconds() {
			break
		}
	}
	return ctx.Err()
}
