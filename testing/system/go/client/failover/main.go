// The Go side of the failover benchmark, with the workload of testing/applications/src/compare.rs.
//
// usage: failover ENDPOINT...
//
// Prints failed reads, failed writes, the longest read, the longest watch pause, and lost sessions.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	clients      = 9
	interval     = 100 * time.Millisecond
	duration     = 15 * time.Second
	limitSeconds = 5
)

type figures struct {
	sync.Mutex
	failedReads, failedWrites, lostSessions int
	longestRead, longestWatchPause          time.Duration
}

func main() {
	endpoints := os.Args[1:]
	var all figures
	var running sync.WaitGroup
	for n := range clients {
		first := n % len(endpoints)
		running.Go(func() { application(slices.Concat(endpoints[first:], endpoints[:first]), &all) })
	}
	running.Wait()
	fmt.Printf("%d %d %.1f %.1f %d\n", all.failedReads, all.failedWrites,
		all.longestRead.Seconds(), all.longestWatchPause.Seconds(), all.lostSessions)
}

func application(endpoints []string, all *figures) {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	if err != nil {
		log.Fatal(err)
	}
	for range 2 * len(endpoints) {
		read(client, &figures{})
		time.Sleep(interval)
	}
	session, err := concurrency.NewSession(client, concurrency.WithTTL(limitSeconds))
	if err != nil {
		log.Fatal(err)
	}
	watch := client.Watch(context.Background(), "watched")
	started, lastEvent, ticks := time.Now(), time.Now(), time.Tick(interval)
	var calls sync.WaitGroup
	for time.Since(started) < duration {
		previous := lastEvent
		select {
		case _, isOpen := <-watch:
			if isOpen {
				lastEvent = time.Now()
			} else {
				watch = nil
			}
		case <-ticks:
			calls.Go(func() { read(client, all) })
			calls.Go(func() { write(client, all) })
		}
		all.Lock()
		all.longestWatchPause = max(all.longestWatchPause, time.Since(previous))
		all.Unlock()
	}
	select {
	case <-session.Done():
		all.Lock()
		all.lostSessions++
		all.Unlock()
	default:
	}
	calls.Wait()
}

func read(client *clientv3.Client, all *figures) {
	ctx, cancel := context.WithTimeout(context.Background(), limitSeconds*time.Second)
	defer cancel()
	started := time.Now()
	_, err := client.Get(ctx, "key")
	all.Lock()
	defer all.Unlock()
	all.longestRead = max(all.longestRead, time.Since(started))
	if err != nil {
		all.failedReads++
	}
}

func write(client *clientv3.Client, all *figures) {
	ctx, cancel := context.WithTimeout(context.Background(), limitSeconds*time.Second)
	defer cancel()
	if _, err := client.Put(ctx, "key", ""); err != nil {
		all.Lock()
		defer all.Unlock()
		all.failedWrites++
	}
}
