// Package environment reads the variables that tell test programs how to connect: see clients/tests/soaks.py.
package environment

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"os"
	"time"

	redan "github.com/redan-kv/redan/clients/go"
)

// Timeout bounds a call with all of its attempts.
var Timeout = must(time.ParseDuration(cmp.Or(os.Getenv("REDAN_TIMEOUT"), "100") + "s"))

var attemptTimeout = must(time.ParseDuration(cmp.Or(os.Getenv("REDAN_ATTEMPT_TIMEOUT"), "2") + "s"))

// TLS returns nil for plain text.
func TLS() *tls.Config {
	ca := os.Getenv("REDAN_CACERT")
	if ca == "" {
		return nil
	}
	config := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: os.Getenv("REDAN_SERVER_NAME")}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(ca)))
	if cert := os.Getenv("REDAN_CERT"); cert != "" {
		config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(cert, os.Getenv("REDAN_KEY")))}
	}
	return config
}

// Options returns the options of a client.
func Options() []redan.Option {
	options := []redan.Option{
		redan.WithUser(os.Getenv("REDAN_USER")),
		redan.WithPassword(os.Getenv("REDAN_PASSWORD")),
		redan.WithTimeout(Timeout, attemptTimeout),
	}
	if config := TLS(); config != nil {
		options = append(options, redan.WithTLS(config))
	}
	return options
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
