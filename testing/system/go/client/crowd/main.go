// The Go side of the crowd benchmark, with the workload of testing/applications/src/crowd.rs.
//
// usage: crowd CA_FILE ENDPOINT...
//
// At each line of input every client writes once. Then the program prints the most dials of one
// client and address since that line.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const (
	clients    = 200
	limit      = 5 * time.Second
	retryPause = 100 * time.Millisecond
)

// dialCounter counts the connections that members have accepted, by client and address.
type dialCounter struct {
	sync.Mutex
	counts map[string]int
	most   int
}

func main() {
	dials := dialCounter{counts: map[string]int{}}
	var crowd []*clientv3.Client
	for number := range clients {
		crowd = append(crowd, connect(number, os.Args[1], os.Args[2:], &dials))
	}
	fmt.Println("ready")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		dials.Lock()
		dials.counts, dials.most = map[string]int{}, 0
		dials.Unlock()
		var writes sync.WaitGroup
		for _, client := range crowd {
			writes.Go(func() { write(client) })
		}
		writes.Wait()
		dials.Lock()
		fmt.Println("dials", dials.most)
		dials.Unlock()
	}
}

func connect(number int, caFile string, endpoints []string, dials *dialCounter) *clientv3.Client {
	config, err := clientv3.NewClientConfig(
		&clientv3.ConfigSpec{Endpoints: endpoints, Secure: &clientv3.SecureConfig{Cacert: caFile}}, zap.NewNop())
	if err != nil {
		log.Fatal(err)
	}
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err == nil {
			dials.Lock()
			defer dials.Unlock()
			name := fmt.Sprintln(number, address)
			dials.counts[name]++
			dials.most = max(dials.most, dials.counts[name])
		}
		return connection, err
	}
	config.Logger, config.DialOptions = zap.NewNop(), []grpc.DialOption{grpc.WithContextDialer(dial)}
	client, err := clientv3.New(*config)
	if err != nil {
		log.Fatal(err)
	}
	for range endpoints {
		write(client)
	}
	<-client.Watch(context.Background(), "watched", clientv3.WithCreatedNotify())
	return client
}

func write(client *clientv3.Client) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		_, err := client.Put(ctx, "key", "")
		cancel()
		if err == nil {
			return
		}
		time.Sleep(retryPause)
	}
}
