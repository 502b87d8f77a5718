package main

import (
	"context"
	"fmt"
	"math/rand/v2"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// Both systems' default limits for a transaction, with a margin.
const (
	txnOperations = 128
	txnBytes      = 1 << 20
)

// A keySet is a number of keys below a prefix.
type keySet struct {
	prefix     string
	count      int
	valueBytes int
}

func (s keySet) key(number int) string {
	return fmt.Sprintf("%s%08d", s.prefix, number)
}

func (s keySet) randomKey() string {
	return s.key(rand.IntN(s.count))
}

// value returns text that compresses about as well as JSON with random identifiers.
func (s keySet) value() string {
	text := make([]byte, 0, s.valueBytes+32)
	for len(text) < s.valueBytes {
		text = fmt.Appendf(text, `"identifier":"%016x",`, rand.Uint64())
	}
	return string(text[:s.valueBytes])
}

// put writes all keys in order, in large transactions.
func (s keySet) put(ctx context.Context, client *clientv3.Client) error {
	batch := max(1, min(txnOperations, txnBytes/max(s.valueBytes, 1)))
	for first := 0; first < s.count; first += batch {
		var puts []clientv3.Op
		for number := first; number < min(first+batch, s.count); number++ {
			puts = append(puts, clientv3.OpPut(s.key(number), s.value()))
		}
		if _, err := client.Txn(ctx).Then(puts...).Commit(); err != nil {
			return err
		}
	}
	return nil
}

// putRandomly returns a step that writes random keys, each in a revision of its own.
func (s keySet) putRandomly(times int) step {
	return func(ctx context.Context, client *clientv3.Client) error {
		group, ctx := errgroup.WithContext(ctx)
		group.SetLimit(256)
		for range times {
			group.Go(func() error {
				_, err := client.Put(ctx, s.randomKey(), s.value())
				return err
			})
		}
		return group.Wait()
	}
}

// deleteFirst returns a step that deletes the first keys.
func (s keySet) deleteFirst(count int) step {
	return func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Delete(ctx, s.key(0), clientv3.WithRange(s.key(count)))
		return err
	}
}

// compact discards all history, and waits until it is removed.
func compact(ctx context.Context, client *clientv3.Client) error {
	// Deletions at the compact revision itself would stay.
	response, err := client.Put(ctx, "compacted", "")
	if err != nil {
		return err
	}
	_, err = client.Compact(ctx, response.Header.Revision, clientv3.WithCompactPhysical())
	return err
}

func inOrder(steps ...step) step {
	return func(ctx context.Context, client *clientv3.Client) error {
		for _, s := range steps {
			if err := s(ctx, client); err != nil {
				return err
			}
		}
		return nil
	}
}
