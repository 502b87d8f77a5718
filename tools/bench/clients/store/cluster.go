package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const startTimeout = time.Minute

type system struct {
	name string
	// command is followed by etcd's flags.
	command []string
}

type cluster struct {
	system    system
	directory string
	endpoints []string
	members   []*exec.Cmd
	proxies   []net.Listener
}

// startCluster returns once every member serves reads. Members reach each other with the given round trip.
func startCluster(ctx context.Context, sys system, size int, roundTrip time.Duration) (*cluster, error) {
	// Not in /tmp, which may be in memory.
	directory, err := os.MkdirTemp("/var/tmp", "pintle-bench-")
	if err != nil {
		return nil, err
	}

	c := &cluster{system: sys, directory: directory}
	err = c.startMembers(size, roundTrip)
	if err == nil {
		err = c.waitUntilReady(ctx)
	}
	if err != nil {
		c.stop()
		return nil, err
	}
	return c, nil
}

func (c *cluster) startMembers(size int, roundTrip time.Duration) error {
	addresses, err := freeAddresses(3 * size)
	if err != nil {
		return err
	}
	c.endpoints = addresses[:size]
	peers := addresses[size : 2*size]

	advertised := peers
	if roundTrip > 0 {
		advertised = addresses[2*size:]
		for i := range size {
			proxy, err := startDelayingProxy(advertised[i], peers[i], roundTrip/2)
			if err != nil {
				return err
			}
			c.proxies = append(c.proxies, proxy)
		}
	}

	var founders []string
	for i, address := range advertised {
		founders = append(founders, fmt.Sprintf("m%d=http://%s", i, address))
	}
	for i := range size {
		err := c.startMember(
			fmt.Sprintf("--name=m%d", i),
			fmt.Sprintf("--data-dir=%s/m%d", c.directory, i),
			"--initial-cluster="+strings.Join(founders, ","),
			"--initial-advertise-peer-urls=http://"+advertised[i],
			"--listen-peer-urls=http://"+peers[i],
			"--listen-client-urls=http://"+c.endpoints[i],
			"--advertise-client-urls=http://"+c.endpoints[i],
			fmt.Sprintf("--quota-backend-bytes=%d", int64(64)<<30),
			"--log-level=error",
		)
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) startMember(flags ...string) error {
	logFile, err := os.OpenFile(filepath.Join(c.directory, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer logFile.Close()

	member := exec.Command(c.system.command[0], slices.Concat(c.system.command[1:], flags)...)
	member.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "ETCD") })
	member.Stdout = logFile
	member.Stderr = logFile
	member.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := member.Start(); err != nil {
		return err
	}
	c.members = append(c.members, member)
	return nil
}

func (c *cluster) waitUntilReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()

	for _, endpoint := range c.endpoints {
		for !servesReads(ctx, endpoint) {
			if ctx.Err() != nil {
				logged, _ := os.ReadFile(filepath.Join(c.directory, "log"))
				return fmt.Errorf("%s is not ready: %w\n%s", endpoint, ctx.Err(), logged)
			}
			time.Sleep(100 * time.Millisecond)
		}
	}
	return nil
}

func servesReads(ctx context.Context, endpoint string) bool {
	client, err := connect(endpoint)
	if err != nil {
		return false
	}
	defer client.Close()

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err = client.Get(ctx, "ready")
	return err == nil
}

func (c *cluster) stop() {
	for _, member := range c.members {
		// It may have exited already, and a killed process always reports an error.
		_ = member.Process.Kill()
		_ = member.Wait()
	}
	for _, proxy := range c.proxies {
		proxy.Close()
	}
	os.RemoveAll(c.directory)
}

// leaderFirst returns the endpoints, so that a single client talks to the leader in both systems.
func (c *cluster) leaderFirst(ctx context.Context) ([]string, error) {
	client, err := connect(c.endpoints[0])
	if err != nil {
		return nil, err
	}
	defer client.Close()

	for i, endpoint := range c.endpoints {
		status, err := client.Status(ctx, endpoint)
		if err != nil {
			return nil, err
		}
		if status.Leader == status.Header.MemberId {
			return slices.Concat(c.endpoints[i:], c.endpoints[:i]), nil
		}
	}
	return nil, errors.New("the cluster has no leader")
}

func (c *cluster) pids() []int {
	var pids []int
	for _, member := range c.members {
		pids = append(pids, member.Process.Pid)
	}
	return pids
}

func connect(endpoint string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
}

func freeAddresses(count int) ([]string, error) {
	var addresses []string
	for range count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		// All stay open until the end, so that none is chosen twice.
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses, nil
}
