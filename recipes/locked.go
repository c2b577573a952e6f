// Holds a lock from Go through `redsync hold`.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
)

// locked calls work under the lock, and cancels its context if the lock is lost.
func locked(name string, work func(ctx context.Context, fence uint64) error) (err error) {
	hold := exec.Command("redsync", "hold", "--", name)
	hold.Stderr = os.Stderr
	stdin, inErr := hold.StdinPipe()
	stdout, outErr := hold.StdoutPipe()
	if err := errors.Join(inErr, outErr, hold.Start()); err != nil {
		return err
	}
	defer func() { io.WriteString(stdin, "release\n"); err = errors.Join(err, hold.Wait()) }()
	var held struct {
		Fence uint64
		Scope string
	}
	if err := json.NewDecoder(stdout).Decode(&held); err != nil {
		return err
	}
	if held.Scope == "user" {
		return errors.New("redsync has found no nodes")
	}
	ctx, lost := context.WithCancel(context.Background())
	go func() { io.Copy(io.Discard, stdout); lost() }()
	return work(ctx, held.Fence)
}
