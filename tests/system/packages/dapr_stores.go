// Dapr's Redis state store and lock.
//
// One counter is guarded by ETags, and another only by the lock. Both must hold what was acknowledged, and no more than
// what may have happened. A lock that is taken at the start must still belong to its owner in the end.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/dapr/components-contrib/lock"
	redislock "github.com/dapr/components-contrib/lock/redis"
	"github.com/dapr/components-contrib/metadata"
	"github.com/dapr/components-contrib/state"
	redisstate "github.com/dapr/components-contrib/state/redis"
	"github.com/dapr/kit/logger"
)

var (
	store  = redisstate.NewRedisStateStore(logger.NewLogger("state"))
	locks  = redislock.NewStandaloneRedisLock(logger.NewLogger("lock"))
	strong = state.SetStateOption{Consistency: state.Strong}
)

// The metadata of a component's YAML file.
func component() metadata.Base {
	properties := map[string]string{"redisHost": address}
	switch mode {
	case "standalone":
		properties["queryIndexes"] = `[{"name": "people", "indexes": [
			{"key": "city", "type": "TEXT"}, {"key": "age", "type": "NUMERIC"}]}]`
	case "sentinel":
		properties["failover"], properties["sentinelMasterName"] = "true", "mymaster"
		// By default, Dapr sends a write again after a lost connection.
		properties["redisMaxRetries"] = "-1"
	}
	return metadata.Base{Properties: properties}
}

// Dapr puts the name of the application before each key.
func keyOf(name string) string { return mode + "||" + name }

func get(name string) *state.GetResponse {
	return answered(func() (*state.GetResponse, error) { return store.Get(ctx, &state.GetRequest{Key: keyOf(name)}) })
}

func isMismatch(err error) bool {
	refusal, ok := errors.AsType[*state.ETagError](err)
	return ok && refusal.Kind() == state.ETagMismatch
}

func checkState() {
	check(store.Set(ctx, &state.SetRequest{Key: keyOf("cart"), Value: 1, Options: strong}))
	first := get("cart").ETag
	second := &state.SetRequest{Key: keyOf("cart"), Value: 2, ETag: first, Options: strong}
	check(store.Set(ctx, second))
	expect("a write with an old ETag fails", isMismatch(store.Set(ctx, second)), true)
	deletion := state.DeleteRequest{Key: keyOf("cart"), ETag: first}
	expect("a deletion with an old ETag fails", isMismatch(store.Delete(ctx, &deletion)), true)

	deletion.ETag = get("cart").ETag
	order := state.SetRequest{Key: keyOf("order"), Value: 2, Metadata: map[string]string{"ttlInSeconds": "3600"}}
	operations := []state.TransactionalStateOperation{deletion, order}
	check(store.(state.TransactionalStore).Multi(ctx, &state.TransactionalStateRequest{Operations: operations}))
	expect("the values after a transaction", string(get("cart").Data)+","+string(get("order").Data), ",2")
}

func storePeople() {
	for age, city := range []string{"Oslo", "Lima", "Oslo", "Oslo"} {
		value, asJSON := map[string]any{"city": city, "age": age}, map[string]string{"contentType": "application/json"}
		check(store.Set(ctx, &state.SetRequest{Key: fmt.Sprint("person:", age), Value: value, Metadata: asJSON}))
	}
}

func checkQuery() {
	request := state.QueryRequest{Metadata: map[string]string{"queryIndexName": "people"}}
	check(json.Unmarshal([]byte(`{"filter": {"AND": [{"EQ": {"city": "Oslo"}}, {"GT": {"age": 0}}]},
		"sort": [{"key": "age", "order": "DESC"}]}`), &request.Query))
	var found []string
	for _, item := range must(store.(state.Querier).Query(ctx, &request)).Results {
		found = append(found, item.Key)
	}
	expect("the result of a query", found, []string{"person:3", "person:2"})
}

func tryLock(name, owner string) (*lock.TryLockResponse, error) {
	return locks.TryLock(ctx, &lock.TryLockRequest{ResourceID: keyOf(name), LockOwner: owner, ExpiryInSeconds: 3600})
}

func unlock(name, owner string) lock.Status {
	request := &lock.UnlockRequest{ResourceID: keyOf(name), LockOwner: owner}
	return answered(func() (*lock.UnlockResponse, error) { return locks.Unlock(ctx, request) }).Status
}

func acquire(name, owner string) {
	for {
		response, err := tryLock(name, owner)
		if err != nil {
			tolerate(err)
			unlock(name, owner) // It may have been taken.
		} else if response.Success {
			return
		}
		time.Sleep(pause)
	}
}

type counter struct {
	name                  string
	acknowledged, unknown atomic.Int64
}

func (c *counter) read() (int64, *string) {
	stored := get(c.name)
	return must(strconv.ParseInt(string(stored.Data), 10, 64)), stored.ETag
}

func (c *counter) write(value int64, etag *string) {
	err := store.Set(ctx, &state.SetRequest{Key: keyOf(c.name), Value: value, ETag: etag, Options: strong})
	if err == nil {
		c.acknowledged.Add(1)
	} else if !isMismatch(err) {
		tolerate(err)
		c.unknown.Add(1)
	}
}

func (c *counter) check() {
	stored, _ := c.read()
	acknowledged, unknown := c.acknowledged.Load(), c.unknown.Load()
	summary := fmt.Sprintf("Dapr %s: %d counted, %d acknowledged, %d unknown", keyOf(c.name), stored, acknowledged, unknown)
	if acknowledged == 0 || stored < acknowledged || stored > acknowledged+unknown {
		log.Panic(summary)
	}
	fmt.Println(summary)
}

func newCounter(name string) *counter {
	check(store.Set(ctx, &state.SetRequest{Key: keyOf(name), Value: 0}))
	return &counter{name: name}
}

func main() {
	check(store.Init(ctx, state.Metadata{Base: component()}))
	check(locks.InitLockStore(ctx, lock.Metadata{Base: component()}))
	checkState()
	if mode == "standalone" {
		storePeople()
		checkQuery()
		defer checkQuery()
	}
	acquire("held", "first")
	tagged, locked := newCounter("tagged"), newCounter("locked")

	untilTold(func(int) {
		value, etag := tagged.read()
		tagged.write(value+1, etag)
	}, func(worker int) {
		owner := fmt.Sprint("worker-", worker)
		acquire("counting", owner)
		value, _ := locked.read()
		locked.write(value+1, nil)
		unlock("counting", owner)
	})

	tagged.check()
	locked.check()
	expect("another owner gets a held lock", must(tryLock("held", "second")).Success, false)
	expect("the release by another owner", unlock("held", "second"), lock.LockBelongsToOthers)
	expect("the release by its owner", unlock("held", "first"), lock.Success)
	expect("a second release", unlock("held", "first"), lock.LockDoesNotExist)
}
