package kinds

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/randfill"
	"sigs.k8s.io/yaml"
)

var objects = flag.Int("objects", 6, "objects of each kind, at most 128; more find rarer differences")

// Parts of strings, chosen for what YAML makes of them.
var parts = []string{
	"", " ", " ", " ", "  ", "\n", "\n", "a", "web", "Z", "é", "日本", "😀", "\t", "\x1b", "\u00a0", "'", `"`, `\`, "#", ":", ": ", "-", "- ",
	"?", "---", "*", "[", ",", "%", "|", "0", "1", "07", "10", "59", "0x1f", "0b1", "1e3", ".", ".5", "_", "+", "yes", "No", "null", "~",
	".inf", "2031-02-03", "2031-02-30", "T04:05:06Z", " 04:05:06", "a sentence that is long enough to be folded sooner or later",
}

func text(c randfill.Continue) string {
	var out strings.Builder
	for range c.Intn([]int{2, 4, 12}[c.Intn(3)]) {
		out.WriteString(parts[c.Intn(len(parts))])
	}
	return out.String()
}

func filler(seed int64) *randfill.Filler {
	return randfill.NewWithSeed(seed).NilChance(0.4).NumElements(0, 2).Funcs(
		func(s *string, c randfill.Continue) { *s = text(c) },
		func(n *int32, c randfill.Continue) { *n = c.Int31n(5) - 2 },
		func(q *resource.Quantity, c randfill.Continue) {
			*q = *resource.NewMilliQuantity(c.Int63n(3)*750, resource.DecimalSI)
		},
		func(v *intstr.IntOrString, c randfill.Continue) {
			*v = []intstr.IntOrString{intstr.FromInt32(c.Int31n(3)), intstr.FromString(text(c))}[c.Intn(2)]
		},
		func(t *meta.Time, c randfill.Continue) {
			*t = []meta.Time{{}, meta.Unix(c.Int63n(1<<32), 0)}[c.Intn(2)]
		},
		func(t *meta.MicroTime, c randfill.Continue) { t.Time = time.UnixMicro(c.Int63n(1 << 52)) },
		func(f *meta.FieldsV1, c randfill.Continue) {
			_ = f.UnmarshalJSON([]byte(`{"f:a10":{},"f:a9":{".":{}},"f:A":{}}`))
		},
		func(r *runtime.RawExtension, c randfill.Continue) {
			r.Raw, _ = json.Marshal([]any{text(c), []any{[]any{}, c.Intn(3), float64(c.Intn(99)) / 8}, 1234567.5, 1e-7})
			r.Raw = fmt.Appendf(nil, `{"list":%s}`, r.Raw)
		},
	)
}

var endpoint = flag.String("endpoint", "", "URL of an empty server")

// etcdctl runs the program that ETCDCTL_BIN names.
func etcdctl(t *testing.T, input []byte, args ...string) string {
	command := exec.Command(os.Getenv("ETCDCTL_BIN"), append([]string{"--endpoints", *endpoint}, args...)...)
	command.Stdin, command.Stderr = bytes.NewReader(input), os.Stderr
	command.Env = []string{} // etcdctl warns of variables that it does not know.
	out, err := command.Output()
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

// Random objects are stored by Kubernetes' own serializer. etcdctl must show what kubectl's YAML library makes of them.
func TestEveryKindReadsAsInKubectl(t *testing.T) {
	serializer := protobuf.NewSerializer(scheme.Scheme, scheme.Scheme)
	for at, kind := range All() {
		var puts, expected []string
		var stored []runtime.Object
		prefix := fmt.Sprintf("/%d/", at)
		for number := range *objects {
			object := reflect.New(kind.Type).Interface().(runtime.Object)
			filler(int64(at*1000 + number)).Fill(object)
			object.GetObjectKind().SetGroupVersionKind(kind.GroupVersionKind)
			value, err := runtime.Encode(serializer, object)
			if err == nil {
				object, err = runtime.Decode(serializer, value)
			}
			if err != nil {
				t.Fatal(kind, err)
			}
			puts, stored = append(puts, fmt.Sprintf("put %s%03d %q", prefix, number, value)), append(stored, object)
		}
		var reply struct{ Header struct{ Revision int64 } }
		if err := json.Unmarshal([]byte(etcdctl(t, []byte("\n"+strings.Join(puts, "\n")+"\n\n\n"), "txn", "-w", "json")), &reply); err != nil {
			t.Fatal(err)
		}
		for _, object := range stored {
			expected = append(expected, asServed(t, object, reply.Header.Revision))
		}
		shown := etcdctl(t, nil, "get", prefix, "--prefix", "--decode", "--show-managed-fields", "--print-value-only")
		got, want := strings.Split(shown, "\n"), strings.Split(strings.Join(expected, "---\n"), "\n")
		for line := range max(len(got), len(want)) {
			if line >= min(len(got), len(want)) || got[line] != want[line] {
				around := func(lines []string) string { return strings.Join(lines[max(line-3, 0):min(line+3, len(lines))], "\n") }
				t.Errorf("%s, line %d:\n%s\ninstead of\n%s", kind.GroupVersionKind, line+1, around(got), around(want))
				break
			}
		}
	}
}

// asServed is the YAML of an object with what the API server adds when it reads one.
func asServed(t *testing.T, object runtime.Object, revision int64) string {
	object.(meta.Object).SetResourceVersion(fmt.Sprint(revision))
	if name := object.GetObjectKind().GroupVersionKind(); name.Kind == "StatefulSet" {
		for _, claim := range reflect.ValueOf(object).Elem().FieldByName("Spec").FieldByName("VolumeClaimTemplates").Seq2() {
			claim.FieldByName("TypeMeta").Set(reflect.ValueOf(meta.TypeMeta{APIVersion: "v1", Kind: "PersistentVolumeClaim"}))
		}
	}
	text, err := yaml.Marshal(object)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
