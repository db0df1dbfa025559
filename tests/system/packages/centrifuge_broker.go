// Two servers of Centrifuge share a Redis broker: one publishes, and the other subscribes.
//
// A publication is repeated under its idempotency key until it is acknowledged. In the end the history must hold each
// one once, at the offset that was acknowledged, and in the first epoch: a new epoch makes all clients load their
// state again. A subscriber that keeps its connection must also have received each one.
package main

import (
	"fmt"
	"log"
	"sync"
	"sync/atomic"
	"time"

	"github.com/centrifugal/centrifuge"
)

const (
	channel = "news"
	// More than a test publishes, so that the history is complete.
	historySize = 1_000_000
)

// Notes the publications that a broker delivers.
type subscriber struct {
	received sync.Map // data by offset
	newest   atomic.Uint64
}

func (s *subscriber) HandlePublication(
	_ string, publication *centrifuge.Publication, at centrifuge.StreamPosition, _ bool, _ *centrifuge.Publication,
) error {
	if before := s.newest.Swap(at.Offset); before >= at.Offset {
		log.Panicf("offset %d came after %d", at.Offset, before)
	}
	s.received.Store(at.Offset, string(publication.Data))
	return nil
}

func (*subscriber) HandleJoin(string, *centrifuge.ClientInfo) error  { return nil }
func (*subscriber) HandleLeave(string, *centrifuge.ClientInfo) error { return nil }

func connect() (*centrifuge.Node, []*centrifuge.RedisShard) {
	url := map[string]string{
		"standalone": "redis://" + address,
		"sentinel":   "redis+sentinel://" + address + "?sentinel_master_name=mymaster",
		"cluster":    "redis+cluster://" + address,
	}[mode]
	node := must(centrifuge.New(centrifuge.Config{}))
	shard := must(centrifuge.NewRedisShard(node, centrifuge.RedisShardConfig{Address: url}))
	expect("the kind of server that Centrifuge finds", string(shard.Mode()), mode)
	return node, []*centrifuge.RedisShard{shard}
}

func newBroker(prefix string, lists bool, handler *subscriber) *centrifuge.RedisBroker {
	node, shards := connect()
	config := centrifuge.RedisBrokerConfig{Prefix: prefix, UseLists: lists, Shards: shards}
	broker := must(centrifuge.NewRedisBroker(node, config))
	check(broker.RegisterBrokerEventHandler(handler))
	return broker
}

// One channel, with its history in a stream or in a list.
type feed struct {
	name                  string
	publishing, listening *centrifuge.RedisBroker
	subscriber            subscriber
	epoch                 string
	sent                  atomic.Int64
	acknowledged          sync.Map // data by offset
}

func newFeed(storage string) *feed {
	f := &feed{name: mode + "-" + storage}
	f.publishing = newBroker(f.name, storage == "list", &subscriber{})
	f.listening = newBroker(f.name, storage == "list", &f.subscriber)
	check(f.listening.Subscribe(channel))
	_, top, err := f.listening.History(channel, centrifuge.HistoryOptions{})
	check(err)
	f.epoch = top.Epoch
	return f
}

func (f *feed) publish() uint64 {
	data := fmt.Sprint(f.sent.Add(1))
	options := centrifuge.PublishOptions{HistorySize: historySize, HistoryTTL: time.Hour, IdempotencyKey: data}
	send := func() (centrifuge.PublishResult, error) { return f.publishing.Publish(channel, []byte(data), options) }
	result := answered(send)
	expect("the epoch", result.Epoch, f.epoch)
	expect("the position of a repeated publication", answered(send).StreamPosition, result.StreamPosition)
	f.acknowledged.Store(result.Offset, data)
	return result.Offset
}

// Publishes until the subscriber has caught up, because it misses what is published while it connects again.
func (f *feed) publishAndReceive(int) {
	for offset := f.publish(); f.subscriber.newest.Load() < offset; time.Sleep(pause) {
		if mode != "standalone" {
			f.publish()
		}
	}
}

func (f *feed) checkHistory() {
	all := centrifuge.HistoryOptions{Filter: centrifuge.HistoryFilter{Limit: -1}}
	history, top, err := f.listening.History(channel, all)
	check(err)
	expect("the top of the history", top, centrifuge.StreamPosition{Offset: uint64(f.sent.Load()), Epoch: f.epoch})
	expect("the length of the history", int64(len(history)), f.sent.Load())
	missed := 0
	for _, publication := range history {
		acknowledged, _ := f.acknowledged.Load(publication.Offset)
		expect[any]("a stored publication", string(publication.Data), acknowledged)
		if received, found := f.subscriber.received.Load(publication.Offset); found || mode == "standalone" {
			expect("a received publication", received, acknowledged)
		} else {
			missed++
		}
	}
	fmt.Printf("Centrifuge %s: %d publications, %d of them only in the history\n", f.name, len(history), missed)
}

func main() {
	stream, list := newFeed("stream"), newFeed("list")
	node, shards := connect()
	config := centrifuge.RedisPresenceManagerConfig{Prefix: mode, PresenceTTL: time.Hour, Shards: shards}
	presence := must(centrifuge.NewRedisPresenceManager(node, config))
	var joined atomic.Int64
	join := func(int) {
		client := &centrifuge.ClientInfo{ClientID: fmt.Sprint(joined.Add(1)), UserID: "user"}
		answered(func() (any, error) { return nil, presence.AddPresence(channel, client.ClientID, client) })
	}

	untilTold(stream.publishAndReceive, list.publishAndReceive, join)

	stream.checkHistory()
	list.checkHistory()
	stats := must(presence.PresenceStats(channel))
	expect("the presence", stats, centrifuge.PresenceStats{NumClients: int(joined.Load()), NumUsers: 1})
}
