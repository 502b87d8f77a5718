// Prints the conformance cases of the CEL specification as JSON lines, for api/cel/examples/conformance.rs.
//
// Kubernetes enables only some of CEL's extensions, in older versions, and type-checks every expression. Where it
// differs from the specification pintle must do as Kubernetes does, so each case has both results.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"cel.dev/expr"
	_ "cel.dev/expr/conformance/proto2"
	_ "cel.dev/expr/conformance/proto3"
	"cel.dev/expr/conformance/test"
	"github.com/google/cel-go/cel"
	"google.golang.org/protobuf/encoding/prototext"
	"k8s.io/apiserver/pkg/cel/environment"
)

// canonical writes a value as the Rust side does. Protobuf messages have no such form.
func canonical(value *expr.Value) (string, bool) {
	switch kind := value.GetKind().(type) {
	case *expr.Value_NullValue:
		return "null", true
	case *expr.Value_BoolValue:
		return fmt.Sprint(kind.BoolValue), true
	case *expr.Value_Int64Value:
		return fmt.Sprint(kind.Int64Value), true
	case *expr.Value_Uint64Value:
		return fmt.Sprintf("%du", kind.Uint64Value), true
	case *expr.Value_DoubleValue:
		if math.IsNaN(kind.DoubleValue) {
			return "NaN", true
		}
		return fmt.Sprintf("double(%x)", math.Float64bits(kind.DoubleValue)), true
	case *expr.Value_StringValue:
		return "'" + kind.StringValue + "'", true
	case *expr.Value_BytesValue:
		return fmt.Sprintf("bytes(%x)", kind.BytesValue), true
	case *expr.Value_TypeValue:
		return "type(" + kind.TypeValue + ")", true
	case *expr.Value_ListValue:
		items, ok := canonicalAll(kind.ListValue.GetValues()...)
		return "[" + strings.Join(items, ", ") + "]", ok
	case *expr.Value_MapValue:
		var entries []string
		for _, entry := range kind.MapValue.GetEntries() {
			pair, ok := canonicalAll(entry.GetKey(), entry.GetValue())
			if !ok {
				return "", false
			}
			entries = append(entries, strings.Join(pair, ": "))
		}
		slices.Sort(entries)
		return "{" + strings.Join(entries, ", ") + "}", true
	}
	return "", false
}

func canonicalAll(values ...*expr.Value) ([]string, bool) {
	var texts []string
	for _, value := range values {
		text, ok := canonical(value)
		if !ok {
			return nil, false
		}
		texts = append(texts, text)
	}
	return texts, true
}

// specified is "error" or a value; false for a case that needs variables, containers or protobuf messages.
func specified(simple *test.SimpleTest) (string, bool) {
	if len(simple.GetTypeEnv()) > 0 || len(simple.GetBindings()) > 0 || simple.GetContainer() != "" ||
		simple.GetCheckOnly() || strings.Contains(simple.GetExpr(), "google.protobuf.") {
		return "", false
	}
	switch result := simple.GetResultMatcher().(type) {
	case nil:
		return "true", true
	case *test.SimpleTest_Value:
		return canonical(result.Value)
	case *test.SimpleTest_TypedResult:
		return canonical(result.TypedResult.GetResult())
	case *test.SimpleTest_EvalError, *test.SimpleTest_AnyEvalErrors:
		return "error", true
	}
	return "", false
}

// evaluate is "refused", "error" or a value.
func evaluate(kubernetes *cel.Env, expression string) string {
	ast, issues := kubernetes.Compile(expression)
	if issues.Err() != nil {
		return "refused"
	}
	program, err := kubernetes.Program(ast)
	if err != nil {
		return "refused"
	}
	result, _, err := program.Eval(cel.NoVars())
	if err != nil {
		return "error"
	}
	value, err := cel.ValueAsProto(result)
	text, ok := canonical(value)
	if err != nil || !ok {
		log.Fatalf("%s gives %v, which has no canonical form", expression, result)
	}
	return text
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: cel DIRECTORY_OF_CASES")
	}
	paths, err := filepath.Glob(filepath.Join(os.Args[1], "*.textproto"))
	if err != nil || len(paths) == 0 {
		log.Fatalf("%s has no cases", os.Args[1])
	}
	kubernetes := environment.MustBaseEnvSet(environment.DefaultCompatibilityVersion()).StoredExpressionsEnv()
	output, omitted := json.NewEncoder(os.Stdout), 0
	for _, path := range paths {
		var file test.SimpleTestFile
		text, err := os.ReadFile(path)
		if err == nil {
			err = prototext.Unmarshal(text, &file)
		}
		if err != nil {
			log.Fatalf("read %s: %v", path, err)
		}
		for _, section := range file.GetSection() {
			for _, simple := range section.GetTest() {
				spec, ok := specified(simple)
				if !ok {
					omitted++
					continue
				}
				line := map[string]string{
					"name":       file.GetName() + "/" + section.GetName() + "/" + simple.GetName(),
					"expr":       simple.GetExpr(),
					"spec":       spec,
					"kubernetes": evaluate(kubernetes, simple.GetExpr()),
				}
				if err := output.Encode(line); err != nil {
					log.Fatal(err)
				}
			}
		}
	}
	fmt.Fprintf(os.Stderr, "%d cases need variables, containers or protobuf messages, and are left out\n", omitted)
}
