// Measures uncontended pairs of lock and unlock with Go's lock libraries. All drivers in bench/peers take the
// same arguments and print the same JSON line.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/go-redsync/redsync/v4"
	redsyncredis "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
)

const expiry = 8 * time.Second

func main() {
	if len(os.Args) < 6 {
		fail("usage: go-peers redsync|rueidislock TASKS SECONDS NAMES HOST:PORT...")
	}
	tasks, names := number(os.Args[2]), number(os.Args[4])
	length := time.Duration(number(os.Args[3]) * float64(time.Second))
	addresses := os.Args[5:]
	var pair func(name string) error
	switch os.Args[1] {
	case "redsync":
		pair = withRedsync(addresses, int(tasks))
	case "rueidislock":
		pair = withRueidislock(addresses)
	default:
		fail("unknown library: " + os.Args[1])
	}
	measure(pair, int(tasks), int(names), length) // Warms up.
	begun, spent := time.Now(), cpu()
	times := measure(pair, int(tasks), int(names), length)
	seconds, used := time.Since(begun).Seconds(), cpu()-spent
	slices.Sort(times)
	quantile := func(share float64) float64 {
		return float64(times[int(share*float64(len(times)-1))].Nanoseconds()) / 1e3
	}
	_ = json.NewEncoder(os.Stdout).Encode(map[string]any{
		"pairs": len(times), "seconds": seconds, "p50_us": quantile(0.5), "p99_us": quantile(0.99),
		"cpu_us": float64(used.Nanoseconds()) / 1e3 / float64(len(times)),
	})
}

func withRedsync(addresses []string, tasks int) func(string) error {
	var pools []redsyncredis.Pool
	for _, address := range addresses {
		pools = append(pools, goredis.NewPool(redis.NewClient(&redis.Options{
			Addr:                     address,
			PoolSize:                 max(tasks, 10), // Else the tasks wait for connections.
			MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
		})))
	}
	locks := redsync.New(pools...)
	return func(name string) error {
		mutex := locks.NewMutex(name, redsync.WithExpiry(expiry))
		if err := mutex.Lock(); err != nil {
			return err
		}
		_, err := mutex.Unlock()
		return err
	}
}

func withRueidislock(addresses []string) func(string) error {
	if len(addresses) != 1 {
		fail("rueidislock works on one node")
	}
	locks, err := rueidislock.NewLocker(rueidislock.LockerOption{
		ClientOption:   rueidis.ClientOption{InitAddress: addresses},
		KeyValidity:    expiry,
		KeyMajority:    1, // One key for each lock. This is the fastest setting.
		NoLoopTracking: true,
		TryNextAfter:   time.Second, // After this, the library waits for a release that may never come.
	})
	if err != nil {
		fail(err.Error())
	}
	return func(name string) error {
		_, unlock, err := locks.WithContext(context.Background(), name)
		if err == nil {
			unlock()
		}
		return err
	}
}

// measure returns the time of each pair. A task locks only its own names, one after the other.
func measure(pair func(string) error, tasks, names int, length time.Duration) []time.Duration {
	var all []time.Duration
	var mutex sync.Mutex
	var running sync.WaitGroup
	end := time.Now().Add(length)
	for task := range tasks {
		running.Go(func() {
			var times []time.Duration
			for n := 0; ; n++ {
				begun := time.Now()
				if !begun.Before(end) {
					break
				}
				if err := pair("peers:" + strconv.Itoa(task+tasks*(n%(names/tasks)))); err != nil {
					fail(err.Error())
				}
				times = append(times, time.Since(begun))
			}
			mutex.Lock()
			defer mutex.Unlock()
			all = append(all, times...)
		})
	}
	running.Wait()
	return all
}

// cpu returns the processor time of this process.
func cpu() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		fail(err.Error())
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func number(text string) float64 {
	value, err := strconv.ParseFloat(text, 64)
	if err != nil || value <= 0 {
		fail("not a positive number: " + text)
	}
	return value
}

func fail(message string) {
	fmt.Fprintln(os.Stderr, message)
	os.Exit(1)
}
