// The steady workload: one application per member, with leases, a watch, writes and reads.

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// recoveryTimeout is how long the final checks wait for a member or a watch to catch up.
const recoveryTimeout = 15 * time.Second

// A lease is renewed after a third of its TTL. The short lease survives an election. The long one
// also survives a renewal that fails only at the member's request timeout of 7 s.
const longTTL = 15

type application struct {
	// The member at which all calls and streams begin.
	home        int
	prefix      string
	connections []*connection
	report      *report
	leases      []*lease
	hasWatch    bool
	// Sets of keys.
	acknowledged, watched sync.Map
}

type lease struct {
	name, key string
	// The client has given up on the lease, which would end a session and its locks.
	isAbandoned atomic.Bool
}

// startApplication writes and reads until load ends. The leases and the watch continue.
func startApplication(load context.Context, c *cluster, home int, report *report) *application {
	a := &application{
		home:        home,
		prefix:      usersPrefix + userAt(home) + "/",
		connections: connectAll(userAt(home), c.endpoints),
		report:      report,
	}
	a.holdLease(*shortTTL)
	a.holdLease(longTTL)
	// retcd notifies a follower with watches of commits sooner, which would hide the race.
	a.hasWatch = home != target || *action != "role-change"
	if a.hasWatch {
		a.watch()
	}
	a.repeat(load, "writes", func(ctx context.Context, kv clientv3.KV, n int) error {
		key := fmt.Sprint(a.prefix, n)
		_, err := kv.Put(ctx, key, "value")
		if err == nil {
			a.acknowledged.Store(key, nil)
		}
		return err
	})
	a.repeat(load, "reads", func(ctx context.Context, kv clientv3.KV, _ int) error {
		_, err := kv.Get(ctx, a.leases[0].key)
		return err
	})
	// Serializable, so that they reach the database even if the member cannot apply entries.
	old := []clientv3.OpOption{clientv3.WithRev(c.oldRevision), clientv3.WithSerializable()}
	a.repeat(load, "historical reads", func(ctx context.Context, kv clientv3.KV, n int) error {
		_, err := kv.Get(ctx, historyKey(n), old...)
		return err
	})
	return a
}

// label names a measurement. The healthy members share a name, since either may win an election.
func label(subject string, member int) string {
	if member == target {
		return subject + " at the target"
	}
	return subject + " at the others"
}

func (a *application) route(name string) *route {
	return &route{name: name, connections: a.connections, member: a.home}
}

func (a *application) repeat(
	load context.Context, subject string, call func(context.Context, clientv3.KV, int) error,
) {
	name := label(subject, a.home)
	kv := clientv3.NewKVFromKVClient(pb.NewKVClient(a.route(name)), a.connections[a.home].Client)
	// A call that never works would pause equally long in both clusters, and pass.
	first := func(ctx context.Context) error { return call(ctx, kv, 0) }
	if err := withTimeout(setupTimeout, first); err != nil {
		log.Fatalf("%s fail without a fault: %v", name, err)
	}
	progress := a.report.track(name)
	go atIntervals(load, func(ctx context.Context, n int) error {
		err := call(ctx, kv, n+1)
		if err == nil {
			progress()
		}
		return err
	})
}

func (a *application) holdLease(ttl int64) {
	ctx, client := context.Background(), a.connections[a.home].Client
	held := &lease{
		name: label(fmt.Sprintf("leases of %d s", ttl), a.home),
		key:  fmt.Sprint(a.prefix, "lease/", ttl),
	}
	a.leases = append(a.leases, held)
	id := must(client.Grant(ctx, ttl)).ID
	must(client.Put(ctx, held.key, "", clientv3.WithLease(id)))
	remote := pb.NewLeaseClient(a.route(held.name))
	lessor := clientv3.NewLeaseFromLeaseClient(remote, client, callTimeout)
	renewals := must(lessor.KeepAlive(ctx, id))
	go func() {
		for range renewals {
		}
		log.Printf("%s: the renewals have ended", held.name)
		held.isAbandoned.Store(true)
	}()
}

// watch follows the writes of all applications.
func (a *application) watch() {
	name := label("watches", a.home)
	remote := pb.NewWatchClient(a.route(name))
	watcher := clientv3.NewWatchFromWatchClient(remote, a.connections[a.home].Client)
	responses := watcher.Watch(context.Background(), usersPrefix, clientv3.WithPrefix())
	progress := a.report.track(name)
	go func() {
		for response := range responses {
			if err := response.Err(); err != nil {
				log.Printf("%s: %v", name, err)
			}
			for _, event := range response.Events {
				a.watched.Store(string(event.Kv.Key), nil)
				progress()
			}
		}
	}()
}

// check reports what the application has lost.
func (a *application) check() {
	var acknowledged []string
	for key := range a.acknowledged.Range {
		acknowledged = append(acknowledged, key.(string))
	}
	if a.hasWatch {
		hasAll := func(context.Context) error { return containsAll(&a.watched, acknowledged...) }
		a.report.check(label("watches", a.home), retry(recoveryTimeout, hasAll))
	}
	a.report.check(label("connections", a.home), a.connections[a.home].interruption())

	stored := &sync.Map{}
	for member, connection := range a.connections {
		keys, err := a.storedKeys(connection)
		if member == a.home {
			a.report.check(label("service after the fault", member), err)
		}
		if err == nil {
			a.report.check(label("acknowledged writes", member), containsAll(keys, acknowledged...))
			stored = keys
		}
	}
	for _, lease := range a.leases {
		err := containsAll(stored, lease.key)
		if err == nil && lease.isAbandoned.Load() {
			err = errors.New("no renewal was confirmed within the TTL")
		}
		a.report.checkLease(lease.name, err)
	}
}

func (a *application) storedKeys(c *connection) (*sync.Map, error) {
	keys := &sync.Map{}
	return keys, retry(recoveryTimeout, func(ctx context.Context) error {
		response, err := c.Get(ctx, a.prefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		for _, kv := range response.Kvs {
			keys.Store(string(kv.Key), nil)
		}
		return nil
	})
}

func containsAll(set *sync.Map, keys ...string) error {
	for _, key := range keys {
		if _, isPresent := set.Load(key); !isPresent {
			return fmt.Errorf("%s is missing", key)
		}
	}
	return nil
}
