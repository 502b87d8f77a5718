package main

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// A starter prepares one client of a workload.
type starter = func(ctx context.Context, client *clientv3.Client, number int) (request, error)

func expect(what string, found, wanted int) error {
	if found != wanted {
		return fmt.Errorf("the response has %d %s instead of %d", found, what, wanted)
	}
	return nil
}

func puts(keys keySet) starter {
	return func(ctx context.Context, client *clientv3.Client, _ int) (request, error) {
		value := keys.value()
		return func() error {
			_, err := client.Put(ctx, keys.randomKey(), value)
			return err
		}, nil
	}
}

func gets(keys keySet) starter {
	return func(ctx context.Context, client *clientv3.Client, _ int) (request, error) {
		return func() error {
			response, err := client.Get(ctx, keys.randomKey())
			if err != nil {
				return err
			}
			return expect("keys", len(response.Kvs), 1)
		}, nil
	}
}

// lists reads a prefix that has `count` keys, of which the options select `returned`.
func lists(prefix string, count, returned int, options ...clientv3.OpOption) starter {
	options = append([]clientv3.OpOption{clientv3.WithPrefix()}, options...)
	return func(ctx context.Context, client *clientv3.Client, _ int) (request, error) {
		return func() error {
			response, err := client.Get(ctx, prefix, options...)
			if err != nil {
				return err
			}
			return errors.Join(expect("keys", len(response.Kvs), returned), expect("as its count", int(response.Count), count))
		}, nil
	}
}

// listsBefore is like lists with a limit, at the revision before `later` was created.
func listsBefore(later keySet, prefix string, count, limit int) starter {
	return func(ctx context.Context, client *clientv3.Client, number int) (request, error) {
		first, err := client.Get(ctx, later.key(0))
		if err != nil {
			return nil, err
		}
		if err := expect("keys", len(first.Kvs), 1); err != nil {
			return nil, err
		}
		at := clientv3.WithRev(first.Kvs[0].CreateRevision - 1)
		return lists(prefix, count, limit, clientv3.WithLimit(int64(limit)), at)(ctx, client, number)
	}
}

// consumes appends to a queue of fixed length, then reads and deletes its head.
func consumes(queue keySet, length int) starter {
	return func(ctx context.Context, client *clientv3.Client, _ int) (request, error) {
		last, err := client.Get(ctx, queue.prefix, clientv3.WithLastKey()...)
		if err != nil {
			return nil, err
		}
		if err := expect("as its count", int(last.Count), length); err != nil {
			return nil, err
		}
		var tail int
		if _, err := fmt.Sscanf(string(last.Kvs[0].Key), queue.prefix+"%d", &tail); err != nil {
			return nil, err
		}

		value := queue.value()
		return func() error {
			tail++
			if _, err := client.Put(ctx, queue.key(tail), value); err != nil {
				return err
			}
			head, err := client.Get(ctx, queue.prefix, clientv3.WithFirstKey()...)
			if err != nil {
				return err
			}
			if len(head.Kvs) != 1 || string(head.Kvs[0].Key) != queue.key(tail-length) {
				return fmt.Errorf("the head of the queue is %v", head.Kvs)
			}
			_, err = client.Delete(ctx, string(head.Kvs[0].Key))
			return err
		}, nil
	}
}

func locks(name string) starter {
	return func(ctx context.Context, client *clientv3.Client, _ int) (request, error) {
		session, err := concurrency.NewSession(client, concurrency.WithContext(ctx))
		if err != nil {
			return nil, err
		}
		mutex := concurrency.NewMutex(session, name)
		return func() error {
			if err := mutex.Lock(ctx); err != nil {
				return err
			}
			return mutex.Unlock(ctx)
		}, nil
	}
}

// renewals renews one lease on one stream, as the client's KeepAlive does, but without its pauses.
func renewals(ctx context.Context, client *clientv3.Client, _ int) (request, error) {
	const seconds = 60
	lease, err := client.Grant(ctx, seconds)
	if err != nil {
		return nil, err
	}
	stream, err := clientv3.RetryLeaseClient(client).LeaseKeepAlive(ctx)
	if err != nil {
		return nil, err
	}

	return func() error {
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)}); err != nil {
			return err
		}
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		return expect("seconds", int(response.TTL), seconds)
	}, nil
}

func hashes(ctx context.Context, client *clientv3.Client, _ int) (request, error) {
	maintenance := clientv3.RetryMaintenanceClient(client, client.ActiveConnection())
	return func() error {
		_, err := maintenance.HashKV(ctx, &pb.HashKVRequest{})
		return err
	}, nil
}

// replays watches a prefix from the first revision, until it has seen the creation of all its keys.
func replays(keys keySet) starter {
	return func(ctx context.Context, client *clientv3.Client, _ int) (request, error) {
		return func() error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()

			events := 0
			for response := range client.Watch(ctx, keys.prefix, clientv3.WithPrefix(), clientv3.WithRev(1)) {
				if err := response.Err(); err != nil {
					return err
				}
				events += len(response.Events)
				if events >= keys.count {
					break
				}
			}
			return expect("events", events, keys.count)
		}, nil
	}
}

func deletes(keys keySet) starter {
	return func(ctx context.Context, client *clientv3.Client, _ int) (request, error) {
		return func() error {
			response, err := client.Delete(ctx, keys.prefix, clientv3.WithPrefix())
			if err != nil {
				return err
			}
			return expect("deleted keys", int(response.Deleted), keys.count)
		}, nil
	}
}
