package main

import (
	"context"
	"errors"
	"math/rand"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// W sessions want one lock, each waits for a random time at most, and tries again.
func runImpatient(name string, args []string) (*env, error) {
	fs, s := flags(name)
	waiters := fs.Int("waiters", 64, "contending sessions")
	patience := fs.Duration("patience", 60*time.Millisecond, "each try takes a random time up to this at most")
	last := fs.Duration("last", 3*time.Second, "for how long they try")
	fs.Parse(args)
	e, err := open(*s, *waiters)
	if err != nil {
		return nil, err
	}
	ss, err := e.sessions(*waiters, 64)
	if err != nil {
		return nil, err
	}
	var (
		mu            sync.Mutex
		tries, grants int
		failed        error
		wg            sync.WaitGroup
	)
	start, err := e.probe()
	if err != nil {
		return nil, err
	}
	until := now() + last.Nanoseconds()
	for w := 0; w < *waiters; w++ {
		wg.Add(1)
		go func() {
			defer wg.Done()
			m := concurrency.NewMutex(ss[w], e.key("impatient"))
			for now() < until {
				ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rand.Int63n(int64(*patience))))
				err := m.Lock(ctx)
				granted := err == nil
				if granted {
					err = m.Unlock(context.Background())
				} else if ctx.Err() != nil || errors.Is(err, rpctypes.ErrTimeout) {
					// etcd gets the deadline too, and may notice it first.
					err = nil
				}
				cancel()
				mu.Lock()
				tries++
				if granted {
					grants++
				}
				if err != nil && failed == nil {
					failed = err
				}
				mu.Unlock()
				if err != nil {
					return
				}
			}
		}()
	}
	wg.Wait()
	if failed != nil {
		return nil, failed
	}
	end, err := e.probe()
	if err != nil {
		return nil, err
	}
	cost := end.cost(start, tries)
	cpu := float64(end.client.cpuMS - start.client.cpuMS)
	for i := range end.servers {
		cpu += float64(end.servers[i].cpuMS - start.servers[i].cpuMS)
	}
	seconds := float64(end.at-start.at) / 1e9
	e.set("waiters", *waiters)
	e.set("patience_ms", patience.Milliseconds())
	e.set("grants_s", round(float64(grants)/seconds, 1))
	e.set("tries_s", round(float64(tries)/seconds, 0))
	e.set("cpu_us_per_try", round(cpu*1e3/float64(max(tries, 1)), 0))
	e.set("cost", cost)
	return e, closeSessions(ss, 64)
}
