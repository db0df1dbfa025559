// The Go clients of docs/guides/connect.md. tests/system/test_connect.py describes the arguments, input and output.
package main

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
)

type counter func(key string) (int64, error)

var (
	password, address, nodes = os.Args[1], os.Args[2], os.Args[3:]
	ctx                      = context.Background()
	connected                sync.Map
)

var clients = map[string]func() (counter, error){
	"go-redis": func() (counter, error) {
		// begin snippet
		client := redis.NewClient(&redis.Options{
			Addr:        address,
			Password:    password,
			DialTimeout: 2 * time.Second,
			ReadTimeout: 5 * time.Second,
			MaxRetries:  -1, // 0 means the default, which is 3
		})
		// end snippet
		return withGoRedis(client)
	},
	"go-redis/defaults": func() (counter, error) {
		return withGoRedis(redis.NewClient(&redis.Options{Addr: address, Password: password}))
	},
	"go-redis/sentinel": func() (counter, error) {
		// begin snippet
		client := redis.NewFailoverClient(&redis.FailoverOptions{
			SentinelAddrs:    nodes,
			MasterName:       "mymaster",
			SentinelPassword: password,
			Password:         password,
			DialTimeout:      2 * time.Second,
			ReadTimeout:      5 * time.Second,
			MaxRetries:       -1,
		})
		// end snippet
		return withGoRedis(client)
	},
	"rueidis": func() (counter, error) {
		// begin snippet
		client, err := rueidis.NewClient(rueidis.ClientOption{
			InitAddress:       []string{address},
			Password:          password,
			Dialer:            net.Dialer{Timeout: 2 * time.Second},
			ConnWriteTimeout:  5 * time.Second,
			ForceSingleClient: true,
		})
		// end snippet
		return withRueidis(client, err)
	},
	// Cluster clients with their defaults but for timeouts, for tests/system/test_shard_clients.py.
	"go-redis/shards": func() (counter, error) {
		client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{address}, ReadTimeout: time.Minute})
		return func(key string) (int64, error) { return client.Incr(ctx, key).Result() }, nil
	},
	"rueidis/shards": func() (counter, error) {
		client, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{address}, ConnWriteTimeout: time.Minute})
		return func(key string) (int64, error) { return client.Do(ctx, client.B().Incr().Key(key).Build()).AsInt64() }, err
	},
	"go-redis/pipelines": func() (counter, error) {
		client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{address}, ReadTimeout: time.Minute})
		return func(key string) (int64, error) {
			pipeline := client.Pipeline()
			var results []func() (int64, error)
			for _, each := range keysOf(key) {
				results = append(results, pipeline.Incr(ctx, each).Result)
			}
			if _, err := pipeline.Exec(ctx); err != nil {
				return 0, err
			}
			return common(results)
		}, nil
	},
	"rueidis/pipelines": func() (counter, error) {
		client, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{address}, ConnWriteTimeout: time.Minute})
		return func(key string) (int64, error) {
			var commands rueidis.Commands
			for _, each := range keysOf(key) {
				commands = append(commands, client.B().Incr().Key(each).Build())
			}
			var results []func() (int64, error)
			for _, result := range client.DoMulti(ctx, commands...) {
				results = append(results, result.AsInt64)
			}
			return common(results)
		}, err
	},
	"rueidis/defaults": func() (counter, error) {
		return withRueidis(rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{address}, Password: password}))
	},
}

// A pipeline increments eight keys of different slots, and its result is their common value.
func keysOf(key string) (keys []string) {
	for number := range 8 {
		keys = append(keys, fmt.Sprintf("%s:%d", key, number))
	}
	return keys
}

func common(results []func() (int64, error)) (int64, error) {
	first, _ := results[0]()
	for _, result := range results {
		if value, err := result(); err != nil || value != first {
			return 0, fmt.Errorf("%d after %d: %v", value, first, err)
		}
	}
	return first, nil
}

func withGoRedis(client *redis.Client) (counter, error) {
	return func(key string) (int64, error) { return client.Incr(ctx, key).Result() }, nil
}

func withRueidis(client rueidis.Client, err error) (counter, error) {
	if err == nil {
		err = useSeveralSlots(client)
	}
	return func(key string) (int64, error) { return client.Do(ctx, client.B().Incr().Key(key).Build()).AsInt64() }, err
}

// Each of these calls panics if rueidis takes the server for a Redis Cluster.
func useSeveralSlots(client rueidis.Client) error {
	b := client.B()
	results := client.DoMulti(ctx,
		b.Multi().Build(), b.Set().Key("a").Value("1").Build(), b.Set().Key("b").Value("2").Build(), b.Exec().Build())
	results = append(results, client.Do(ctx, b.Mset().KeyValue().KeyValue("c", "3").KeyValue("d", "4").Build()))
	for _, result := range results {
		if result.Error() != nil {
			return result.Error()
		}
	}
	script := rueidis.NewLuaScript("return table.concat(redis.call('MGET', unpack(KEYS)))")
	values, err := script.Exec(ctx, client, []string{"a", "b", "c", "d"}, nil).ToString()
	if err == nil && (values != "1234" || len(client.Nodes()) != 1) {
		panic(fmt.Sprintf("read %q from %d servers", values, len(client.Nodes())))
	}
	return err
}

func increment(name, key string) (int64, error) {
	client, found := connected.Load(name)
	if !found {
		made, err := clients[name]()
		if err != nil {
			return 0, err
		}
		connected.Store(name, made)
		client = made
	}
	return client.(counter)(key)
}

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		name, key, _ := strings.Cut(lines.Text(), " ")
		go func() {
			value, err := increment(name, key)
			if _, isReply := err.(redis.Error); isReply {
				fmt.Printf("%s redis.Error: %v\n", key, err)
			} else if err != nil {
				fmt.Printf("%s %T: %v\n", key, err, err)
			} else {
				fmt.Println(key, value)
			}
		}()
	}
}
