// The oracle expands templates with Go's text/template, using the options, context and functions that SwarmKit
// gives to templated secrets and configs.
//
// It reads one JSON object with the context, followed by one JSON string for each template. For each template it
// writes one line: the output as a JSON string, or null if the template fails. Templates and output are in base64.
package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"strings"
	"text/template"
)

type context struct {
	Service struct {
		ID, Name string
		Labels   map[string]string
	}
	Node struct {
		ID, Hostname string
		Platform     struct{ Architecture, OS string }
	}
	Task struct{ ID, Name, Slot string }
}

type setup struct {
	Values context
	Tables map[string]map[string][]byte
}

func makeFunctions(tables map[string]map[string][]byte) template.FuncMap {
	functions := template.FuncMap{
		"join": func(parts ...string) string { return strings.Join(parts[1:], parts[0]) },
	}
	for function, table := range tables {
		functions[function] = func(name string) (string, error) {
			value, found := table[name]
			if !found && function != "env" {
				return "", errors.New("not found")
			}
			return string(value), nil
		}
	}
	return functions
}

// expand returns nil if the template fails.
func expand(text []byte, functions template.FuncMap, values *context) []byte {
	parsed, err := template.New("expansion").Option("missingkey=error").Funcs(functions).Parse(string(text))
	var output bytes.Buffer
	if err != nil || parsed.Execute(&output, values) != nil {
		return nil
	}
	return append([]byte{}, output.Bytes()...)
}

func main() {
	input, buffered := json.NewDecoder(os.Stdin), bufio.NewWriter(os.Stdout)
	defer buffered.Flush()
	output := json.NewEncoder(buffered)
	var given setup
	if err := input.Decode(&given); err != nil {
		log.Fatal(err)
	}
	functions := makeFunctions(given.Tables)
	for {
		var text []byte
		if err := input.Decode(&text); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		if err := output.Encode(expand(text, functions, &given.Values)); err != nil {
			log.Fatal(err)
		}
	}
}
