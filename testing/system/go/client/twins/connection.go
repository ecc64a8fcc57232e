// Connections to single members, and deterministic failover between them.

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
)

const (
	// More than twice the longest election, so that a call that hangs stands out from one.
	callTimeout = 5 * time.Second
	interval    = 100 * time.Millisecond
)

// A connection is an etcd client with one endpoint.
type connection struct {
	*clientv3.Client
	wasClosed atomic.Bool
}

func connect(user, endpoint string, options ...grpc.DialOption) *connection {
	path := func(name string) string { return filepath.Join(*certificates, name) }
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(path("ca.crt"))))
	identity := must(tls.LoadX509KeyPair(path(user+".crt"), path(user+".key")))
	// gRPC's default backoff would decide when a client notices that a member is back.
	reconnect := grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: interval, Multiplier: 1, MaxDelay: interval},
		MinConnectTimeout: setupTimeout,
	})
	c := &connection{Client: must(clientv3.New(clientv3.Config{
		Endpoints: []string{endpoint},
		TLS:       &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{identity}},
		Logger:    zap.NewNop(),
		// The shortest interval that gRPC allows.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: callTimeout,
		// One attempt: a retry would go to the same member, and hide the error from the route.
		MaxUnaryRetries: 1,
		DialOptions:     append(options, reconnect),
	}))}
	channel := c.ActiveConnection()
	err := retry(setupTimeout, func(context.Context) error {
		channel.Connect()
		channel.ResetConnectBackoff()
		if state := channel.GetState(); state != connectivity.Ready {
			return errors.New(state.String())
		}
		return nil
	})
	if err != nil {
		log.Fatalf("cannot connect to %s: %v", endpoint, err)
	}
	go func() { c.wasClosed.Store(channel.WaitForStateChange(c.Ctx(), connectivity.Ready)) }()
	return c
}

func connectAll(user string, endpoints []string) []*connection {
	connections := make([]*connection, len(endpoints))
	var connecting sync.WaitGroup
	for member, endpoint := range endpoints {
		connecting.Go(func() { connections[member] = connect(user, endpoint) })
	}
	connecting.Wait()
	return connections
}

// interruption returns an error if the first transport connection has been closed.
func (c *connection) interruption() error {
	if c.wasClosed.Load() {
		return errors.New("the connection was closed")
	}
	return nil
}

// isDown returns true if the last attempt to reconnect has failed.
func (c *connection) isDown() bool {
	return c.ActiveConnection().GetState() == connectivity.TransientFailure
}

func (c *connection) status(ctx context.Context) (*pb.StatusResponse, error) {
	return pb.NewMaintenanceClient(c.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
}

// probe makes a linearizable read.
func (c *connection) probe(ctx context.Context) error {
	_, err := c.Get(ctx, sharedPrefix)
	return err
}

// A route chooses the member for one kind of call, or for one stream. It replaces gRPC's round
// robin, whose random choice would decide which of the twins meets the faulty member. A route
// stays at its member until a failure, and then alternates between the two healthy members.
type route struct {
	name        string
	connections []*connection

	mutex  sync.Mutex
	member int
	// The last success or failover. The failure of an older call says nothing about the member.
	confirmed time.Time
	hasStream bool
}

func (r *route) Invoke(
	ctx context.Context, method string, request, response any, options ...grpc.CallOption,
) error {
	r.mutex.Lock()
	member, started := r.member, time.Now()
	r.mutex.Unlock()
	channel := r.connections[member].ActiveConnection()
	err := channel.Invoke(ctx, method, request, response, failFast(options)...)

	r.mutex.Lock()
	defer r.mutex.Unlock()
	if err == nil && member == r.member {
		r.confirmed = time.Now()
	} else if err != nil && started.After(r.confirmed) {
		r.failOver(err.Error())
	}
	return err
}

// NewStream relies on the etcd client opening another stream only when the previous one has failed.
func (r *route) NewStream(
	ctx context.Context, stream *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	r.mutex.Lock()
	if r.hasStream {
		r.failOver("the stream has failed")
	}
	r.hasStream = true
	channel := r.connections[r.member].ActiveConnection()
	r.mutex.Unlock()
	return channel.NewStream(ctx, stream, method, failFast(options)...)
}

func (r *route) failOver(reason string) {
	log.Printf("%s: leaving member %d: %s", r.name, r.member, reason)
	r.member, r.confirmed = r.member%2+1, time.Now()
}

// failFast makes a call fail at a member that is down, which a load balancer would skip.
func failFast(options []grpc.CallOption) []grpc.CallOption {
	return append(append([]grpc.CallOption{}, options...), grpc.WaitForReady(false))
}

func withTimeout(timeout time.Duration, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return call(ctx)
}

// retry repeats a call until it succeeds or the limit has passed, and returns the last error.
func retry(limit time.Duration, call func(context.Context) error) error {
	for deadline := time.Now().Add(limit); ; time.Sleep(interval) {
		if err := withTimeout(callTimeout, call); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

// atIntervals starts numbered calls until ctx ends. A call does not wait for the previous one, so
// the measured pauses are not rounded up to the timeout of a lost call.
func atIntervals(ctx context.Context, call func(ctx context.Context, n int) error) {
	for n := 0; ctx.Err() == nil; n++ {
		go withTimeout(callTimeout, func(ctx context.Context) error { return call(ctx, n) })
		time.Sleep(interval)
	}
}
