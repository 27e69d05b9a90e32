// Porcupine judges a history that `quorate-sim history --format porcupine` has written:
//
//	go run . history.json [page.html]
//
// It exits with 0 if the history is linearizable, with 1 if not. A second file gets Porcupine's picture of the history.
package main

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/anishathalye/porcupine"
)

func main() {
	if len(os.Args) < 2 {
		fail("usage: porcupine HISTORY.json [REPORT.html]")
	}
	text, err := os.ReadFile(os.Args[1])
	if err != nil {
		fail(err)
	}
	var read []struct {
		ClientId     int
		Call, Return int64
		Input        request
		Output       *response
		Metadata     int
	}
	if err := json.Unmarshal(text, &read); err != nil {
		fail(err)
	}
	var history []porcupine.Operation
	for _, it := range read {
		history = append(history, porcupine.Operation{ClientId: it.ClientId, Call: it.Call, Return: it.Return,
			Input: it.Input, Output: it.Output, Metadata: it.Metadata})
	}
	model := model.ToModel()
	result, info := porcupine.CheckOperationsVerbose(model, history, 0)
	if len(os.Args) > 2 {
		if err := porcupine.VisualizePath(model, info, os.Args[2]); err != nil {
			fail(err)
		}
	}
	if result != porcupine.Ok {
		fmt.Printf("NOT linearizable: %d operations\n", len(history))
		os.Exit(1)
	}
	fmt.Printf("linearizable: %d operations\n", len(history))
}

func fail(reason any) {
	fmt.Fprintln(os.Stderr, reason)
	os.Exit(2)
}
