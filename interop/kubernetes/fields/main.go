// Prints the table of field numbers and names that crates/data/values/src/kubernetes/schema.rs describes.
package main

import (
	"fmt"
	"log"
	"reflect"
	"runtime/debug"
	"slices"
	"strings"

	kinds "retcd.test/interop/kubernetes"
)

// Types that Kubernetes writes as something other than an object with their fields.
var special = map[string]string{
	"v1.Time":              "time",
	"v1.MicroTime":         "microtime",
	"v1.FieldsV1":          "json",
	"runtime.RawExtension": "json",
	"resource.Quantity":    "quantity",
	"intstr.IntOrString":   "int-or-string",
}

type table struct {
	// Many versions of a kind have the same fields. They share a line, which is found by its fields.
	byFields map[string]string
	uses     map[string]int
	lines    []string
}

func main() {
	t := table{byFields: map[string]string{}, uses: map[string]int{}}
	build, _ := debug.ReadBuildInfo()
	for _, module := range build.Deps {
		if module.Path == "k8s.io/api" {
			fmt.Printf("# Made by interop/kubernetes/fields from the types of %s %s (Apache-2.0, The Kubernetes Authors).\n", module.Path, module.Version)
		}
	}
	for _, kind := range kinds.All() {
		fmt.Printf("%s %s = %s\n", kind.GroupVersion(), kind.Kind, t.message(kind.Type))
	}
	slices.Sort(t.lines)
	fmt.Println(strings.Join(t.lines, "\n"))
}

// message adds the line of a struct, and returns its name.
func (t *table) message(of reflect.Type) string {
	var fields []string
	for field := range of.Fields() {
		if tag := strings.Split(field.Tag.Get("protobuf"), ","); len(tag) > 1 {
			fields = append(fields, fmt.Sprintf(" %s %s %s", tag[1], name(field), t.typeOf(field.Type, of)))
		}
	}
	line := strings.Join(fields, ",")
	if _, ok := t.byFields[line]; !ok {
		label := of.Name()
		if t.uses[label]++; t.uses[label] > 1 {
			label = fmt.Sprintf("%s.%d", label, t.uses[label])
		}
		t.byFields[line] = label
		t.lines = append(t.lines, label+":"+line)
	}
	return t.byFields[line]
}

// name is the field's name in JSON, with the mark for what happens if it is empty.
func name(field reflect.StructField) string {
	tag := strings.Split(field.Tag.Get("json"), ",")
	name, kind := tag[0], field.Type.Kind()
	switch {
	case name == "" && field.Anonymous:
		return "-"
	case name == "":
		name = field.Name
	}
	switch {
	case slices.Contains(tag, "omitzero"), slices.Contains(tag, "omitempty") && kind != reflect.Struct:
		return name + "?"
	case kind == reflect.Pointer, kind == reflect.Slice, kind == reflect.Map:
		return name + "!"
	}
	return name
}

// typeOf names the type of a field of `owner`.
func (t *table) typeOf(of, owner reflect.Type) string {
	if name, ok := special[of.String()]; ok {
		return name
	}
	if _, ok := reflect.PointerTo(of).MethodByName("MarshalJSON"); ok {
		log.Fatalf("%s has a JSON form of its own: teach it to this program and to the decoder", of)
	}
	_, isMessage := of.MethodByName("Marshal")
	switch kind := of.Kind(); {
	case kind == reflect.Pointer:
		return "*" + t.typeOf(of.Elem(), owner)
	case of == owner:
		return "self"
	case kind == reflect.Struct:
		return t.message(of)
	case kind == reflect.Slice && isMessage && of.Elem().Kind() == reflect.String:
		return "strings"
	case kind == reflect.Slice && of.Elem().Kind() == reflect.Uint8:
		return "bytes"
	case kind == reflect.Slice && !isMessage:
		return "[]" + t.typeOf(of.Elem(), owner)
	case kind == reflect.Map && of.Key().Kind() == reflect.String:
		return "{}" + t.typeOf(of.Elem(), owner)
	case kind == reflect.Int32, kind == reflect.Int64:
		return "int"
	case kind == reflect.String, kind == reflect.Bool:
		return kind.String()
	}
	log.Fatalf("the decoder does not know types like %s", of)
	return ""
}
