// Discovery registers a gRPC server in etcd, and calls it by its service name.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
)

func main() {
	ctx := context.Background()
	address := cmp.Or(os.Getenv("ETCD_ENDPOINT"), "127.0.0.1:2379")
	client := must(clientv3.NewFromURL(address))
	defer client.Close()

	// The server registers under a lease. Here, etcd's own health service is the server.
	session := must(concurrency.NewSession(client, concurrency.WithTTL(5)))
	defer session.Close()
	services := must(endpoints.NewManager(client, "example-health"))
	err := services.AddEndpoint(ctx, "example-health/"+address,
		endpoints.Endpoint{Addr: address}, clientv3.WithLease(session.Lease()))
	if err != nil {
		log.Fatal(err)
	}

	// A client resolves the name, and follows changes.
	conn := must(grpc.NewClient("etcd:///example-health",
		grpc.WithResolvers(must(resolver.NewBuilder(client))),
		grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer conn.Close()
	fmt.Println(must(health.NewHealthClient(conn).Check(ctx, &health.HealthCheckRequest{})).Status)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
