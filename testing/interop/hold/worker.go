// Works under a lock until the file `done` exists, or the lock is lost.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"
)

func main() {
	if err := locked(os.Args[1], work); err != nil {
		log.Fatal(err)
	}
}

func work(ctx context.Context, fence uint64) error {
	fmt.Println(fence)
	for ctx.Err() == nil {
		if _, err := os.Stat("done"); err == nil {
			fmt.Println("finished")
			return nil
		}
		time.Sleep(10 * time.Millisecond)
	}
	fmt.Println("stopped")
	return nil
}
