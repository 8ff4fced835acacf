package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	candidatesPerElection = 10
	parallelOpenings      = 16
	reportInterval        = 100 * time.Millisecond
	campaignPause         = time.Second
)

type fleet struct {
	settings
	// leases counts the sessions that have a lease.
	leases atomic.Int64
	// leaders counts, for each election, the candidates that lead it.
	leaders []atomic.Int64
}

// A fleet of candidates reports its state ten times a second. It ends by SIGPIPE when nobody reads its output any more.
func runFleet(name string, args []string) (*env, error) {
	fs, s := flags(name)
	n := fs.Int("n", 1000, "sessions, each with its own connection; ten share an election")
	fs.Parse(args)
	elections := (*n + candidatesPerElection - 1) / candidatesPerElection
	f := &fleet{settings: *s, leaders: make([]atomic.Int64, elections)}
	failed := make(chan error)
	go func() {
		if err := each(*n, parallelOpenings, f.start); err != nil {
			failed <- err
		}
	}()
	for {
		f.report(*n)
		select {
		case err := <-failed:
			return nil, err
		case <-time.After(reportInterval):
		}
	}
}

// start opens the first session of candidate i, and lets the candidate campaign in the usual loop.
func (f *fleet) start(i int) error {
	// The client would log each request that fails.
	client, err := clientv3.New(clientv3.Config{Endpoints: split(f.endpoints), Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	open := func() (*concurrency.Session, error) {
		return concurrency.NewSession(client, concurrency.WithTTL(f.ttl))
	}
	first, err := open()
	if err != nil {
		return err
	}
	go func() {
		f.campaign(first, i/candidatesPerElection)
		for {
			time.Sleep(campaignPause)
			if session, err := open(); err == nil {
				f.campaign(session, i/candidatesPerElection)
			}
		}
	}()
	return nil
}

// campaign waits and leads until the session loses its lease or the campaign fails. Then it closes the session.
func (f *fleet) campaign(session *concurrency.Session, election int) {
	defer session.Close()
	ctx, cancel := context.WithCancel(context.Background())
	f.leases.Add(1)
	go func() {
		<-session.Done()
		f.leases.Add(-1)
		cancel()
	}()
	if err := concurrency.NewElection(session, fmt.Sprintf("fleet/%d", election)).Campaign(ctx, "candidate"); err != nil {
		return
	}
	f.leaders[election].Add(1)
	<-ctx.Done()
	f.leaders[election].Add(-1)
}

func (f *fleet) report(sessions int) {
	withoutLeader := 0
	for i := range f.leaders {
		if f.leaders[i].Load() == 0 {
			withoutLeader++
		}
	}
	fmt.Printf("{\"without_lease\":%d,\"without_leader\":%d}\n", int64(sessions)-f.leases.Load(), withoutLeader)
}
