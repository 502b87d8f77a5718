package main

import (
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A scaler multiplies a number of keys or versions.
type scaler func(count int) int

func scenarios(scale float64) []scenario {
	scaled := func(count int) int { return int(float64(count) * scale) }
	return []scenario{replicated(scaled), distant(scaled), aged(scaled), largeValues(scaled), churned(scaled), manyKeys(scaled)}
}

func replicated(scaled scaler) scenario {
	keys := keySet{"key/", scaled(20_000), 256}
	return scenario{members: 3, workloads: []workload{
		{name: "3 members: get, 64 clients", setup: keys.put, start: gets(keys), clients: 64, connections: 8},
		{name: "3 members: renew a lease, 1 client", start: renewals},
		{name: "3 members: put, 1 client", start: puts(keys)},
		{name: "3 members: put, 256 clients", start: puts(keys), clients: 256, connections: 8},
	}}
}

func distant(scaled scaler) scenario {
	keys := keySet{"key/", scaled(20_000), 256}
	return scenario{members: 3, roundTrip: 60 * time.Millisecond, workloads: []workload{
		{name: "60 ms round trip: put, 16 clients at the leader", start: puts(keys), clients: 16},
		{name: "60 ms round trip: put, 16 clients at all members", start: puts(keys), clients: 16, connections: 3},
	}}
}

// aged has seen what a Kubernetes cluster does: updates, short-lived keys among the others, and compactions.
func aged(scaled scaler) scenario {
	keys := keySet{"key/", scaled(10_000), 1000}
	var history []step
	for round := range 5 {
		shortLived := keySet{fmt.Sprintf("%s/", keys.key(round*keys.count/5)), scaled(10_000), 1000}
		history = append(history, compact, keys.put, keys.putRandomly(scaled(10_000)), shortLived.put, shortLived.deleteFirst(shortLived.count))
	}

	return scenario{members: 1, workloads: []workload{
		{name: "aged: list 500 keys", setup: inOrder(history...), start: lists(keys.prefix, keys.count, 500, clientv3.WithLimit(500))},
		{name: "aged: list all keys", start: lists(keys.prefix, keys.count, keys.count)},
		{name: "aged: put, 64 clients", start: puts(keys), clients: 64, connections: 8},
	}}
}

func largeValues(scaled scaler) scenario {
	keys := keySet{"large/", scaled(200), 1_000_000}
	name := fmt.Sprintf("%d values of 1 MB: ", keys.count)
	return scenario{members: 1, workloads: []workload{
		{name: name + "count", setup: keys.put, start: lists(keys.prefix, keys.count, 0, clientv3.WithCountOnly())},
		{name: name + "keys only", start: lists(keys.prefix, keys.count, keys.count, clientv3.WithKeysOnly())},
	}}
}

func churned(scaled scaler) scenario {
	const queued = 10
	versions := scaled(53_000)
	deleted := scaled(40_000)
	hot := keySet{"hot/", 1, 100}
	queue := keySet{"queue/", deleted + queued, 100}
	holders := keySet{"lock/", deleted, 0}

	fill := inOrder(hot.putRandomly(versions), queue.put, queue.deleteFirst(deleted), holders.put, holders.deleteFirst(deleted))
	head := lists(queue.prefix, queued, 1, clientv3.WithLimit(1))
	name := fmt.Sprintf("%d deleted keys", deleted)
	return scenario{members: 1, workloads: []workload{
		{name: name + ": head of a queue", setup: fill, start: head},
		{name: name + ", compacted: head of a queue", setup: compact, start: head},
		{name: name + ", compacted: enqueue and dequeue", start: consumes(queue, queued)},
		{name: name + ", compacted: lock and unlock", start: locks("lock")},
		{name: fmt.Sprintf("%d versions, compacted: list their key", versions), start: lists(hot.prefix, 1, 1)},
	}}
}

func manyKeys(scaled scaler) scenario {
	keys := keySet{"many/a/", scaled(100_000), 1000}
	later := keySet{"many/b/", scaled(20_000), 1000}
	name := fmt.Sprintf("%d values of 1 kB: ", keys.count)
	return scenario{members: 1, workloads: []workload{
		{name: name + "count", setup: keys.put, start: lists(keys.prefix, keys.count, 0, clientv3.WithCountOnly())},
		{name: name + "limit 10", start: lists(keys.prefix, keys.count, 10, clientv3.WithLimit(10))},
		{name: name + "hashkv", start: hashes},
		{name: name + "watch from revision 1", start: replays(keys)},
		{name: fmt.Sprintf("%slimit 10, %d creations ago", name, later.count), setup: later.put, start: listsBefore(later, "many/", keys.count, 10)},
		{name: name + "delete the prefix", refill: keys.put, start: deletes(keys), isSingle: true},
	}}
}
