//go:build linux

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/miwnode/miwnode/internal/load"
)

// execTrue is the case exec.
func execTrue(ctx context.Context, c *cluster, t *table) error {
	program, err := c.lockProgram(ctx)
	if err != nil {
		return err
	}
	servers, err := c.start(ctx)
	if err != nil {
		return err
	}
	args := []string{"exec", "--addr", "http://" + servers[0].Client, "--key", "exec", "--", "true"}
	if program != c.miwnode {
		args = []string{servers[0].Client, "exec", "true"}
	}
	var times, cpu []time.Duration
	for end := time.Now().Add(c.duration); len(times) == 0 || time.Now().Before(end); {
		cmd := exec.CommandContext(ctx, program, args...)
		cmd.Stderr = os.Stderr
		began := time.Now()
		if err := cmd.Run(); err != nil {
			return err
		}
		times, cpu = append(times, time.Since(began)), append(cpu, cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime())
	}
	t.add(c.product.name, "P50, ms", load.MS(load.Quantile(times, 0.5)))
	t.add(c.product.name, "P90, ms", load.MS(load.Quantile(times, 0.9)))
	t.add(c.product.name, "client CPU, ms", load.MS(load.Quantile(cpu, 0.5)))
	return nil
}

// lockProgram returns the program that runs a command under a lock of the product.
func (c *cluster) lockProgram(ctx context.Context) (string, error) {
	if c.product.name == "miwnode" {
		return c.miwnode, nil
	}
	binary := filepath.Join(c.dir, "etcdlock")
	build := exec.CommandContext(ctx, "go", "build", "-o", binary, "./etcdlock")
	build.Stderr, build.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := build.Run(); err != nil {
		return "", fmt.Errorf("build etcdlock, which works only in the directory bench: %w", err)
	}
	return binary, nil
}
