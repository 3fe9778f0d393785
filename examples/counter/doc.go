// Command counter is the service of docs/routing.md. It has a singleton, a schedule, and
// a group of shards that store their counts in checkpoints. Every replica accepts every request:
//
//	curl -X POST 127.0.0.1:8080/count/apples
package main
