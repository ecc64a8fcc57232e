// Package kinds lists the kinds that are built into Kubernetes.
package kinds

import (
	"cmp"
	"reflect"
	"slices"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
)

// Kind is one version of a kind, with its Go type.
type Kind struct {
	schema.GroupVersionKind
	Type reflect.Type
}

// All returns the kinds that have metadata and can therefore be stored. Stable versions come first.
func All() []Kind {
	var all []Kind
	for name, of := range scheme.Scheme.AllKnownTypes() {
		if field, ok := of.FieldByName("ObjectMeta"); ok && field.Type == reflect.TypeFor[meta.ObjectMeta]() {
			all = append(all, Kind{name, of})
		}
	}
	slices.SortFunc(all, func(a, b Kind) int {
		return cmp.Or(cmp.Compare(len(a.Version), len(b.Version)), cmp.Compare(a.String(), b.String()))
	})
	return all
}
