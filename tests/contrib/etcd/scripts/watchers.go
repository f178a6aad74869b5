// Many watches of one client, each of which must get every write exactly once.
//
// Arguments: the number of watches, and the addresses of the nodes. For each line of input, it
// writes every watched key, and prints the line once all watches have reported that.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"

	"go.etcd.io/etcd/clientv3"
)

const keys = 100

func main() {
	count, _ := strconv.Atoi(os.Args[1])
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[2:]})
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	watches := make([]clientv3.WatchChan, count)
	for number := range watches {
		watches[number] = client.Watch(ctx, fmt.Sprint(number%keys))
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		line := input.Text()
		puts := make([]clientv3.Op, keys)
		for number := range puts {
			puts[number] = clientv3.OpPut(fmt.Sprint(number), line)
		}
		isWritten := clientv3.Compare(clientv3.Value("0"), "=", line)
		for {
			if _, err := client.Txn(ctx).If(isWritten).Else(puts...).Commit(); err == nil {
				break
			}
		}
		for number, watch := range watches {
			response := <-watch
			if len(response.Events) != 1 || string(response.Events[0].Kv.Value) != line {
				log.Fatal("watch ", number, ": ", response.Events, response.Err())
			}
		}
		fmt.Println(line)
	}
}
