// Prints what each method of Consul's Go client sends and expects, as a JSON list of calls.
//
// Reflection finds the methods, and sets every field of their arguments and results. The client's transport
// records the request and fails it, so nothing uses the network.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"go/scanner"
	"go/token"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
)

// A call is the first request of a method, with a sample of each result.
type call struct {
	Name    string
	Method  string
	Path    string
	Body    json.RawMessage `json:",omitempty"`
	Results []any
}

type recorder struct{ first *call }

func (r *recorder) RoundTrip(request *http.Request) (*http.Response, error) {
	if r.first == nil {
		r.first = &call{Method: request.Method, Path: request.URL.Path}
		if request.Body != nil {
			if body, _ := io.ReadAll(request.Body); json.Valid(body) {
				r.first.Body = body
			}
		}
	}
	return nil, errors.New("recorded")
}

var (
	entryType = reflect.TypeFor[api.ConfigEntry]()
	// These become parameters and headers, and not JSON.
	notJSON = []reflect.Type{
		reflect.TypeFor[*api.QueryOptions](), reflect.TypeFor[*api.WriteOptions](),
		reflect.TypeFor[*api.QueryMeta](), reflect.TypeFor[*api.WriteMeta](),
	}
)

// filled returns a value with every field set. A config entry is of the given kind. A type that contains
// itself stays empty the second time.
func filled(t reflect.Type, kind string, enclosing []reflect.Type) reflect.Value {
	value := reflect.New(t).Elem()
	if slices.Contains(notJSON, t) || slices.Contains(enclosing, t) {
		return value
	}
	inner := func(part reflect.Type) reflect.Value { return filled(part, kind, append(enclosing, t)) }
	switch {
	case t == entryType:
		empty, _ := api.MakeConfigEntry(kind, "x")
		entry := inner(reflect.TypeOf(empty))
		if field := entry.Elem().FieldByName("Kind"); field.IsValid() {
			field.SetString(kind)
		}
		value.Set(entry)
	case t == reflect.TypeFor[context.Context]():
		value.Set(reflect.ValueOf(context.Background()))
	case t == reflect.TypeFor[time.Time]():
		value.Set(reflect.ValueOf(time.Unix(1, 0).UTC()))
	case t == reflect.TypeFor[net.IP]():
		value.Set(reflect.ValueOf(net.IPv6loopback))
	case t.Kind() == reflect.Struct:
		for i := range t.NumField() {
			if t.Field(i).IsExported() {
				value.Field(i).Set(inner(t.Field(i).Type))
			}
		}
	case t.Kind() == reflect.Pointer:
		value.Set(reflect.New(t.Elem()))
		value.Elem().Set(inner(t.Elem()))
	case t.Kind() == reflect.Slice:
		value.Set(reflect.Append(value, inner(t.Elem())))
	case t.Kind() == reflect.Map:
		value.Set(reflect.MakeMap(t))
		value.SetMapIndex(inner(t.Key()), inner(t.Elem()))
	case t.Kind() == reflect.Bool:
		value.SetBool(true)
	case t.Kind() == reflect.String:
		value.SetString("x")
	case value.CanInt() || value.CanUint() || value.CanFloat():
		value.Set(reflect.ValueOf(1).Convert(t))
	case t.Kind() == reflect.Interface && t.NumMethod() == 0:
		value.Set(reflect.ValueOf("x"))
	}
	return value
}

// entryKinds returns the strings in the client's files that it accepts as a kind of config entry.
// Reflection cannot list constants.
func entryKinds() []string {
	function := runtime.FuncForPC(reflect.ValueOf(api.MakeConfigEntry).Pointer())
	source, _ := function.FileLine(function.Entry())
	paths, _ := filepath.Glob(filepath.Join(filepath.Dir(source), "*.go"))
	kinds := map[string]bool{}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			log.Fatal(err)
		}
		var tokens scanner.Scanner
		tokens.Init(token.NewFileSet().AddFile(path, -1, len(text)), text, nil, 0)
		for _, next, literal := tokens.Scan(); next != token.EOF; _, next, literal = tokens.Scan() {
			kind, _ := strconv.Unquote(literal)
			if _, err := api.MakeConfigEntry(kind, "x"); err == nil {
				kinds[kind] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(kinds))
}

// record calls a method, and returns nil if it sends no request.
func record(transport *recorder, method reflect.Value, kind string) *call {
	signature := method.Type()
	var arguments []reflect.Value
	for argument := range signature.Ins() {
		arguments = append(arguments, filled(argument, kind, nil))
	}
	transport.first = nil
	if signature.IsVariadic() {
		method.CallSlice(arguments)
	} else {
		method.Call(arguments)
	}
	if transport.first != nil {
		for result := range signature.Outs() {
			if result.Kind() != reflect.Chan {
				transport.first.Results = append(transport.first.Results, filled(result, kind, nil).Interface())
			}
		}
	}
	return transport.first
}

func main() {
	transport := &recorder{}
	client, err := api.NewClient(&api.Config{HttpClient: &http.Client{Transport: transport}})
	if err != nil {
		log.Fatal(err)
	}
	calls := []*call{}
	// The methods of the client without arguments return its parts, such as `ACL`.
	for accessor, open := range reflect.ValueOf(client).Methods() {
		if open.Type().NumIn() != 0 || open.Type().NumOut() != 1 || accessor.Name == "Raw" {
			continue
		}
		for method, bound := range open.Call(nil)[0].Methods() {
			if !slices.Contains(slices.Collect(bound.Type().Outs()), reflect.TypeFor[error]()) {
				continue // It cannot fail, so it sends nothing.
			}
			kinds := []string{""}
			if strings.Contains(bound.Type().String(), entryType.String()) {
				kinds = entryKinds()
			}
			for _, kind := range kinds {
				found := record(transport, bound, kind)
				if found == nil {
					found = &call{}
				}
				found.Name = accessor.Name + "." + method.Name
				calls = append(calls, found)
			}
		}
	}
	if err := json.NewEncoder(os.Stdout).Encode(calls); err != nil {
		log.Fatal(err)
	}
}
