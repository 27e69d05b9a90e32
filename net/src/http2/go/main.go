// Records the header blocks that grpc-go's HPACK encoder writes, for the tests in ../tests.rs:
//
//	go run . >requests.txt
package main

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"log"
	"strconv"

	"golang.org/x/net/http2/hpack"
)

// The encoder sends a repeated value as a reference to its dynamic table, if that is large enough.
var authorities = []string{
	"",
	"db.test:2379",
	"",
	"#initially=[http://127.0.0.1:2379]",
	"127.0.0.1:2379,127.0.0.2:2379",
	"db.test:2379",
	"#initially=[http://127.0.0.1:2379]",
	"/run/etcd.sock",
	"",
}

func main() {
	fmt.Println("# Written by main.go. Each paragraph is a connection, and each line is a request: the value of its")
	fmt.Println("# `token` header, and its header block in base64.")
	for _, tableBytes := range []uint32{4096, 200, 0} {
		for _, isSensitive := range []bool{false, true} {
			fmt.Println()
			printConnection(tableBytes, isSensitive)
		}
	}
}

func printConnection(tableBytes uint32, isSensitive bool) {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	encoder.SetMaxDynamicTableSizeLimit(tableBytes)
	for number, authority := range authorities {
		token := strconv.Itoa(number % 4)
		block.Reset()
		for _, field := range []hpack.HeaderField{
			{Name: ":method", Value: "POST"},
			{Name: ":scheme", Value: "http"},
			{Name: ":path", Value: "/etcdserverpb.KV/Put"},
			{Name: ":authority", Value: authority, Sensitive: isSensitive},
			{Name: "content-type", Value: "application/grpc"},
			{Name: "te", Value: "trailers"},
			{Name: "token", Value: token},
		} {
			if err := encoder.WriteField(field); err != nil {
				log.Fatal(err)
			}
		}
		fmt.Println(token, base64.StdEncoding.EncodeToString(block.Bytes()))
	}
}
