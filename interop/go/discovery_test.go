package interop

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestServiceDiscoveryExampleOfTheManual(t *testing.T) {
	source, err := os.ReadFile("discovery/main.go")
	must(t, err)
	page, err := os.ReadFile("../../docs/develop/cookbook/service-discovery.md")
	must(t, err)
	if !strings.Contains(string(page), "```go\n"+string(source)+"```") {
		t.Error("the manual does not show discovery/main.go")
	}

	binary := filepath.Join(t.TempDir(), "discovery")
	if output, err := exec.Command("go", "build", "-o", binary, "./discovery").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	server := startServer(t)
	server.dial(t)
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	example := exec.CommandContext(ctx, binary)
	example.Env = append(os.Environ(), "ETCD_ENDPOINT="+server.endpoint)
	example.Stderr = os.Stderr
	output, err := example.Output()
	must(t, err)
	if string(output) != "SERVING\n" {
		t.Errorf("the example printed %q", output)
	}
}
