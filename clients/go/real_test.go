package redan_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"reflect"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	redan "github.com/redan-kv/redan/clients/go"
	"github.com/redan-kv/redan/clients/go/kvv1"
)

// real returns a client of the cluster whose addresses are in REDAN_ADDRESSES, with an empty database.
func real(t *testing.T) *redan.Client {
	t.Helper()
	addresses := os.Getenv("REDAN_ADDRESSES")
	if addresses == "" {
		t.Skip("REDAN_ADDRESSES names no nodes")
	}
	client := clientOf(t, []string{addresses}, redan.WithDatabase(3))
	_, err := client.Execute(t.Context(), "FLUSHDB")
	check(t, err)
	return client
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func same(t *testing.T, found, wanted any) {
	t.Helper()
	if !reflect.DeepEqual(found, wanted) {
		t.Fatalf("found %#v, wanted %#v", found, wanted)
	}
}

func TestStringsConditionsAndCountersOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	_, found, err := client.Get(ctx, "k")
	check(t, err)
	same(t, found, false)
	stored, err := client.Set(ctx, "k", []byte("v"), redan.IfPresent())
	check(t, err)
	same(t, stored, false)
	stored, err = client.Set(ctx, "k", []byte{0, 255}, redan.IfAbsent(), redan.TTL(1000*time.Second))
	check(t, err)
	same(t, stored, true)
	previous, found, err := client.Swap(ctx, "k", []byte("w"), redan.KeepTTL())
	check(t, err)
	same(t, []any{previous, found}, []any{[]byte{0, 255}, true})
	ttl, found, err := client.TTLOf(ctx, "k")
	check(t, err)
	if !found || ttl < 900*time.Second || ttl > 1000*time.Second {
		t.Fatal(ttl, found)
	}
	sum, err := client.Increment(ctx, "n", math.MinInt64)
	check(t, err)
	same(t, sum, int64(math.MinInt64))
	count, err := client.Exists(ctx, "k", "n", "none")
	check(t, err)
	same(t, count, uint64(2))
	count, err = client.Delete(ctx, "k", "none")
	check(t, err)
	same(t, count, uint64(1))
	_, err = client.Set(ctx, "text", []byte("a"))
	check(t, err)
	if _, err = client.Increment(ctx, "text", 1); !errors.Is(err, redan.ErrRejected) {
		t.Fatal(err)
	}
}

func TestKeyExpiryOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	_, err := client.Set(ctx, "k", nil, redan.ExpireAt(time.Now().Add(time.Hour)))
	check(t, err)
	persisted, err := client.Persist(ctx, "k")
	check(t, err)
	ttl, found, err := client.TTLOf(ctx, "k")
	check(t, err)
	same(t, []any{persisted, ttl, found}, []any{true, redan.Forever, true})
	applied, err := client.Expire(ctx, "k", time.Minute)
	check(t, err)
	same(t, applied, true)
	applied, err = client.ExpireAt(ctx, "k", time.Now().Add(-time.Hour))
	check(t, err)
	same(t, applied, true)
	value, found, err := client.Get(ctx, "k")
	check(t, err)
	same(t, []any{value, found}, []any{[]byte(nil), false})
	_, found, err = client.TTLOf(ctx, "k")
	check(t, err)
	same(t, found, false)
}

func TestManyKeysScansAndPipelinesOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	entries := map[string][]byte{}
	for number := range 300 {
		entries[fmt.Sprintf("key:%d", number)] = fmt.Append(nil, number)
	}
	check(t, client.SetMany(ctx, entries))
	stored, err := client.SetManyIfAbsent(ctx, map[string][]byte{"key:1": nil, "other": nil})
	check(t, err)
	same(t, stored, false)
	values, err := client.GetMany(ctx, "key:7", "none")
	check(t, err)
	same(t, values, [][]byte{[]byte("7"), nil})
	found := map[string][]byte{}
	for entry, err := range client.Scan(ctx, redan.ScanOptions{Match: "key:*", WithValues: true, PageSize: 20}) {
		check(t, err)
		found[entry.Key] = entry.Value
	}
	same(t, found, entries)
	reply, err := client.Execute(ctx, "MGET", "key:1", []byte("none"))
	check(t, err)
	same(t, reply, []any{[]byte("1"), nil})
	pipeline := client.Pipeline().SetTTL("p", []byte("v"), time.Minute).Get("p").Get("none").Delete("p").Command("SET", "f", 1.5)
	results, err := pipeline.Increment("f", 1).Execute(ctx)
	if !errors.Is(err, redan.ErrRejected) || results[5].Err == nil {
		t.Fatal(err)
	}
	same(t, results[:5], []redan.Result{
		{Value: "OK"}, {Value: []byte("v")}, {Value: nil}, {Value: int64(1)}, {Value: "OK"},
	})
	status, err := client.Status(ctx)
	check(t, err)
	if status.GetLeader() == "" {
		t.Fatal(status)
	}
}

func TestHashFieldExpiryOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	fields := map[string][]byte{"a": []byte("1"), "b": []byte("2"), "c": []byte("3")}
	set, err := client.HashSetWithExpiry(ctx, "e", fields, redan.TTL(time.Hour))
	check(t, err)
	again, err := client.HashSetWithExpiry(ctx, "e", fields, redan.KeepTTL(), redan.IfAbsent())
	check(t, err)
	persisted, err := client.HashPersist(ctx, "e", "b", "none")
	check(t, err)
	expiring, err := client.HashExpire(ctx, "e", 5*time.Hour, "a")
	check(t, err)
	same(t, []any{set, again, persisted, expiring}, []any{true, false, []bool{true, false}, []bool{true}})
	values, err := client.HashGetAndExpire(ctx, "e", redan.Forever, "c", "none")
	check(t, err)
	same(t, values, [][]byte{[]byte("3"), nil})
	ttls, err := client.HashTTLs(ctx, "e", "a", "b", "c", "none")
	check(t, err)
	same(t, []any{len(ttls), ttls["a"] > time.Hour, ttls["b"], ttls["c"]}, []any{3, true, redan.Forever, redan.Forever})
	_, err = client.HashExpireAt(ctx, "e", time.Unix(1, 0), "a")
	check(t, err)
	values, err = client.HashGetAndDelete(ctx, "e", "a", "b")
	check(t, err)
	same(t, values, [][]byte{nil, []byte("2")})
}

func TestHashesAndListsOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	added, err := client.HashSet(ctx, "h", map[string][]byte{"a": []byte("1"), "\xff": []byte("x")})
	check(t, err)
	set, err := client.HashSetIfAbsent(ctx, "h", "a", []byte("2"))
	check(t, err)
	sum, err := client.HashIncrement(ctx, "h", "a", 4)
	check(t, err)
	same(t, []any{added, set, sum}, []any{uint64(2), false, int64(5)})
	value, found, err := client.HashGet(ctx, "h", "a")
	check(t, err)
	same(t, []any{value, found}, []any{[]byte("5"), true})
	_, found, err = client.HashGet(ctx, "h", "none")
	check(t, err)
	same(t, found, false)
	all, err := client.HashGetAll(ctx, "h")
	check(t, err)
	scanned := map[string][]byte{}
	for field, err := range client.HashScan(ctx, "h", "") {
		check(t, err)
		scanned[field.Name] = field.Value
	}
	same(t, scanned, all)
	same(t, len(all), 2)
	deleted, err := client.HashDelete(ctx, "h", "a", "none")
	check(t, err)
	same(t, deleted, uint64(1))

	length, err := client.ListPush(ctx, "l", redan.Tail, []byte("1"), []byte("2"), []byte("3"))
	check(t, err)
	same(t, length, uint64(3))
	moved, err := client.ListMove(ctx, "l", redan.Head, "m", redan.Tail)
	check(t, err)
	same(t, moved, []byte("1"))
	values, err := client.ListRange(ctx, "l", 0, -1)
	check(t, err)
	same(t, values, [][]byte{[]byte("2"), []byte("3")})
	check(t, client.ListTrim(ctx, "l", -1, -1))
	values, err = client.ListPop(ctx, "l", redan.Head, 5)
	check(t, err)
	same(t, values, [][]byte{[]byte("3")})
	length, err = client.ListLength(ctx, "m")
	check(t, err)
	same(t, length, uint64(1))
	key, value, err := client.ListWait(ctx, time.Minute, redan.Head, "l", "m")
	check(t, err)
	same(t, []any{key, value}, []any{"m", []byte("1")})
	key, value, err = client.ListWait(ctx, 10*time.Millisecond, redan.Head, "l", "m")
	check(t, err)
	same(t, []any{key, value}, []any{"", []byte(nil)})
}

func TestSetsOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	added, err := client.SetAdd(ctx, "s", "a", "b")
	check(t, err)
	_, err = client.SetAdd(ctx, "t", "b", "c")
	check(t, err)
	contained, err := client.SetContains(ctx, "s", "a", "none")
	check(t, err)
	same(t, []any{added, contained}, []any{uint64(2), []bool{true, false}})
	members, err := client.SetCombine(ctx, redan.Difference, "s", "t")
	check(t, err)
	same(t, members, []string{"a"})
	count, err := client.SetStore(ctx, "u", redan.Union, "s", "t")
	check(t, err)
	same(t, count, uint64(3))
	removed, err := client.SetRemove(ctx, "u", "a", "c", "none")
	check(t, err)
	same(t, removed, uint64(2))
	members, err = client.SetMembers(ctx, "u")
	check(t, err)
	for member, err := range client.SetScan(ctx, "u", "") {
		check(t, err)
		same(t, []string{member}, members)
	}
	members, err = client.SetPop(ctx, "u", 3)
	check(t, err)
	same(t, members, []string{"b"})
}

func TestSortedSetsOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	changed, err := client.SortedSetAdd(ctx, "z", redan.ScoreAlways, redan.Scored{"a", 1}, redan.Scored{"b", 2.5}, redan.Scored{"c", 4})
	check(t, err)
	same(t, changed, uint64(3))
	changed, err = client.SortedSetAdd(ctx, "z", redan.ScoreIfGreater, redan.Scored{"a", 0})
	check(t, err)
	same(t, changed, uint64(0))
	score, err := client.SortedSetIncrement(ctx, "z", "a", 1)
	check(t, err)
	same(t, score, 2.0)
	scores, err := client.SortedSetScore(ctx, "z", "a", "none")
	check(t, err)
	same(t, []any{*scores[0], scores[1] == nil}, []any{2.0, true})
	rank, found, err := client.SortedSetRank(ctx, "z", "a", true)
	check(t, err)
	same(t, []any{rank, found}, []any{uint64(2), true})
	lowest := 2.0
	above := redan.Range{Score: &kvv1.ScoreRange{Min: &lowest, MinExcluded: true}}
	count, err := client.SortedSetCount(ctx, "z", above)
	check(t, err)
	same(t, count, uint64(2))
	if _, err = client.SortedSetCount(ctx, "z", redan.Range{Rank: &kvv1.RankRange{}}); !errors.Is(err, redan.ErrRejected) {
		t.Fatalf("a count by rank returned %v", err)
	}
	above.Reverse, above.Limit = true, 1
	members, err := client.SortedSetRange(ctx, "z", above)
	check(t, err)
	same(t, members, []redan.Scored{{"c", 4}})
	removed, err := client.SortedSetRemoveRange(ctx, "z", redan.Range{Rank: &kvv1.RankRange{Start: -1}})
	check(t, err)
	same(t, removed, uint64(1))
	members, err = client.SortedSetPop(ctx, "z", false, 1)
	check(t, err)
	same(t, members, []redan.Scored{{"a", 2}})
	key, member, found, err := client.SortedSetWait(ctx, time.Minute, true, "none", "z")
	check(t, err)
	same(t, []any{key, member, found}, []any{"z", redan.Scored{"b", 2.5}, true})
	removed, err = client.SortedSetRemove(ctx, "z", "b")
	check(t, err)
	same(t, removed, uint64(0))
}

func TestCollectionCommandsInPipelinesOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	pipeline := client.Pipeline()
	for _, command := range [][]any{
		{"HSET", "h", "a", 1}, {"HGETALL", "h"}, {"SADD", "s", "x"}, {"SMEMBERS", "s"}, {"ZADD", "z", 0.5, "m"},
		{"ZSCORE", "z", "m"}, {"ZRANGE", "z", 0, -1, "WITHSCORES"}, {"RPUSH", "l", 1, 2}, {"LPOP", "l", 2},
	} {
		pipeline.Command(command...)
	}
	results, err := pipeline.Execute(ctx)
	check(t, err)
	replies := make([]any, len(results))
	for position, result := range results {
		check(t, result.Err)
		replies[position] = result.Value
	}
	same(t, replies, []any{
		int64(1), []redan.Pair{{[]byte("a"), []byte("1")}}, int64(1), []any{[]byte("x")}, int64(1), 0.5,
		[]any{[]any{[]byte("m"), 0.5}}, int64(2), []any{[]byte("1"), []byte("2")},
	})
}

func TestRangesAndCompareAndSwapOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	check(t, client.SetMany(ctx, map[string][]byte{"a": []byte("0"), "k:1": []byte("1"), "k:2": []byte("2"), "k:3": nil}))
	_, err := client.SetAdd(ctx, "k:4", "member")
	check(t, err)
	list := func(client *redan.Client, keys redan.Keys, how redan.RangeOptions) (found []string) {
		for entry, err := range client.Range(ctx, keys, how) {
			check(t, err)
			found = append(found, fmt.Sprintf("%s=%s %s", entry.Key, entry.Value, entry.Type))
		}
		return found
	}
	same(t, list(client, redan.Prefix("k:"), redan.RangeOptions{}), []string{"k:1=1 string", "k:2=2 string", "k:3= string", "k:4= set"})
	same(t, list(client, redan.Between("a", "k:2"), redan.RangeOptions{Reverse: true, KeysOnly: true}), []string{"k:1= string", "a= string"})
	same(t, len(list(client.Reading(redan.Stale), redan.Keys{}, redan.RangeOptions{Limit: 2})), 2)
	for _, err := range client.Range(ctx, redan.Key("a"), redan.RangeOptions{}) {
		same(t, err != nil, true)
	}
	deleted, err := client.DeleteRange(ctx, redan.Between("k:2", ""), 1)
	check(t, err)
	same(t, deleted, uint64(1))

	swapped, current, err := client.CompareAndSwap(ctx, "a", []byte("1"), []byte("2"))
	check(t, err)
	same(t, []any{swapped, current}, []any{false, []byte("0")})
	swapped, _, err = client.CompareAndSwap(ctx, "a", []byte("0"), []byte("2"), redan.TTL(time.Minute))
	check(t, err)
	same(t, swapped, true)
	swapped, _, err = client.CompareAndSwap(ctx, "a", []byte("2"), nil)
	check(t, err)
	same(t, swapped, true)
	swapped, _, err = client.CompareAndSwap(ctx, "a", nil, []byte("3"))
	check(t, err)
	same(t, swapped, true)
	if _, _, err = client.CompareAndSwap(ctx, "a", nil, nil, redan.IfAbsent()); err == nil {
		t.Fatal("no error")
	}
}

func TestTransactionsOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	move := func() (bool, []redan.Result) {
		succeeded, results, err := client.Transaction().
			ExpectExists("to", false).ExpectValue("from", redan.Greater, []byte("4")).
			Success("SET", "to", "x").Success("INCRBY", "from", -5).
			Failure("GET", "from").Execute(ctx)
		check(t, err)
		return succeeded, results
	}
	_, err := client.Set(ctx, "from", []byte("5"))
	check(t, err)
	succeeded, results := move()
	same(t, []any{succeeded, results}, []any{true, []redan.Result{{Value: "OK"}, {Value: int64(0)}}})
	succeeded, results = move()
	same(t, []any{succeeded, results}, []any{false, []redan.Result{{Value: []byte("0")}}})
	_, results, err = client.Transaction().Success("SADD", "to", "x").Success("GET", "to").Execute(ctx)
	if !errors.Is(err, redan.ErrRejected) || len(results) != 2 || results[1].Err != nil {
		t.Fatal(err, results)
	}
	if _, _, err = client.Transaction().Success("SET", "k", nil).Execute(ctx); err == nil {
		t.Fatal("no error")
	}
}

func TestVersionsOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	holds := func(comparison redan.Comparison, version uint64) bool {
		held, _, err := client.Transaction().ExpectVersion("k", comparison, version).Success("SET", "k", "v").Execute(ctx)
		check(t, err)
		return held
	}
	found, err := client.GetVersioned(ctx, "k")
	check(t, err)
	same(t, found, redan.Versioned{Type: "none"})
	same(t, []bool{holds(redan.Equal, 0), holds(redan.Equal, 0)}, []bool{true, false})
	found, err = client.GetVersioned(ctx, "k")
	check(t, err)
	version, err := client.Version(ctx, "k")
	check(t, err)
	same(t, found, redan.Versioned{Version: version, Type: "string", Value: []byte("v")})
	same(t, holds(redan.NotEqual, version), false)
	same(t, []bool{holds(redan.Equal, version), holds(redan.Equal, version)}, []bool{true, false})
	_, err = client.Execute(ctx, "RPUSH", "list", "a")
	check(t, err)
	found, err = client.GetVersioned(ctx, "list")
	check(t, err)
	same(t, []any{found.Version > version, found.Type, found.Collection}, []any{true, "list", []any{[]byte("a")}})
}

func TestScanStreamsOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	stored, found := map[string][]byte{}, map[string][]byte{}
	for number := range 300 {
		stored[fmt.Sprint("key:", number)] = []byte{byte(number)}
	}
	check(t, client.SetMany(ctx, stored))
	check(t, client.SetMany(ctx, map[string][]byte{"other": {}}))
	for entry, err := range client.ScanStream(ctx, redan.ScanOptions{Match: "key:*", WithValues: true, PageSize: 20}) {
		check(t, err)
		found[entry.Key] = entry.Value
	}
	same(t, found, stored)
}

func TestWatchesOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	_, err := client.Set(ctx, "k:1", []byte("before"))
	check(t, err)
	watch, err := client.Watch(ctx, redan.Prefix("k:"), redan.WatchOptions{WithPrevious: true})
	check(t, err)
	began := watch.Position()
	_, err = client.Set(ctx, "k:1", []byte("after"))
	check(t, err)
	_, err = client.Set(ctx, "other", nil)
	check(t, err)
	_, err = client.Delete(ctx, "k:1")
	check(t, err)
	var found []redan.Change
	for change, err := range watch.Changes() {
		check(t, err)
		if found = append(found, change); len(found) == 2 {
			watch.Close()
		}
	}
	same(t, []any{found[0].Kind, found[0].Key, found[0].Event, found[0].Value, found[0].PreviousValue},
		[]any{redan.Stored, "k:1", "set", []byte("after"), []byte("before")})
	same(t, []any{found[1].Kind, found[1].Type, found[1].PreviousType}, []any{redan.Removed, "", "string"})
	for _, keys := range []redan.Keys{redan.Key("k:1"), redan.Between("k", "l")} {
		again, err := client.Watch(ctx, keys, redan.WatchOptions{From: began})
		check(t, err)
		for change, err := range again.Changes() {
			check(t, err)
			same(t, change.Position, found[0].Position)
			break
		}
		again.Close()
	}
}

func TestLeasesAndLocksOnRealNodes(t *testing.T) {
	client, ctx := real(t), t.Context()
	lease, err := client.Lease(ctx, time.Minute)
	check(t, err)
	_, err = client.Set(ctx, "session", []byte("x"), redan.WithLease(lease))
	check(t, err)
	token, err := lease.Lock(ctx, "go lock")
	check(t, err)
	state, err := client.LeaseOf(ctx, lease.ID)
	check(t, err)
	same(t, []any{state.TTL, state.Keys, state.Locks}, []any{time.Minute, []string{"session"}, []string{"go lock"}})
	held, err := client.LockOf(ctx, "go lock")
	check(t, err)
	same(t, held, redan.LockState{LeaseID: lease.ID, Token: token})
	count := 0
	for id, err := range client.Leases(ctx) {
		check(t, err)
		if id == lease.ID {
			count++
		}
	}
	same(t, count, 1)
	if _, err = client.TryLock(ctx, "go lock", time.Minute, 10*time.Millisecond); !errors.Is(err, redan.ErrLockHeld) {
		t.Fatal(err)
	}
	released, err := lease.Unlock(ctx, "go lock")
	check(t, err)
	same(t, released, true)
	check(t, lease.Close())
	_, found, err := client.Get(ctx, "session")
	check(t, err)
	same(t, found, false)
	if _, err = client.LeaseOf(ctx, lease.ID); !errors.Is(err, redan.ErrLeaseLost) {
		t.Fatal(err)
	}

	enough := errors.New("enough")
	err = client.Locked(ctx, "go lock", time.Minute, func(ctx context.Context, next uint64) error {
		check(t, ctx.Err())
		same(t, next > token, true)
		succeeded, _, err := client.Transaction().ExpectLock("go lock", next).Success("SET", "k", "v").Execute(ctx)
		check(t, err)
		same(t, succeeded, true)
		held, err := client.LockOf(ctx, "go lock")
		check(t, err)
		check(t, revoke(ctx, client, held.LeaseID))
		return enough
	})
	if !errors.Is(err, enough) || !errors.Is(err, redan.ErrLeaseLost) {
		t.Fatal(err)
	}
}

// revoke ends a lease behind the back of its owner.
func revoke(ctx context.Context, client *redan.Client, id uint64) error {
	status, err := client.Status(ctx)
	if err != nil {
		return err
	}
	connection, err := grpc.NewClient(status.GetMembers()[0].GetGrpcAddress(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer connection.Close()
	_, err = kvv1.NewKVServiceClient(connection).LeaseRevoke(ctx, &kvv1.LeaseRevokeRequest{LeaseId: id})
	return err
}
