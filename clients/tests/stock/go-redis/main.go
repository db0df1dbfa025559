// Stores a key through go-redis and reads it back. Its variables and its lines are those of clients/tests/soaks.py.
//
// Usage: go-redis HOST:PORT SECONDS NAME. It is a module of its own, so that the Go client does not depend on go-redis.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	options := &redis.Options{
		Addr:        os.Args[1],
		Username:    os.Getenv("REDAN_USER"),
		Password:    os.Getenv("REDAN_PASSWORD"),
		MaxRetries:  -1,
		ReadTimeout: time.Minute,
	}
	if ca := os.Getenv("REDAN_CACERT"); ca != "" {
		config := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: os.Getenv("REDAN_SERVER_NAME")}
		config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(ca)))
		if cert := os.Getenv("REDAN_CERT"); cert != "" {
			config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(cert, os.Getenv("REDAN_KEY")))}
		}
		options.TLSConfig = config
	}
	client, ctx, name := redis.NewClient(options), context.Background(), os.Args[3]
	must(client.Set(ctx, name+":1", 1, 0).Result())
	fmt.Println("set", name+":"+must(client.Get(ctx, name+":1").Result()))
}

func must[T any](value T, err error) T {
	if err != nil {
		fmt.Println("failed", err)
		os.Exit(1)
	}
	return value
}
