package main

import (
	"context"
	"time"

	"github.com/redan-kv/redan/clients/go/kvv1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// pipelineTransport is a stream of the gRPC call Pipeline. Each send is one batch.
type pipelineTransport struct {
	*grpc.ClientConn
	stream   kvv1.KVService_PipelineClient
	sent     uint64
	received uint64
}

func dialPipeline(address string) (transport, error) {
	security := insecure.NewCredentials()
	if tlsConfig != nil {
		security = credentials.NewTLS(tlsConfig)
	}
	connection := must(grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(security), grpc.WithNoProxy()))
	giveUp := time.AfterFunc(dialTimeout, func() { connection.Close() })
	defer giveUp.Stop()
	stream, err := kvv1.NewKVServiceClient(connection).Pipeline(context.Background())
	if err != nil {
		connection.Close()
		return nil, err
	}
	return &pipelineTransport{ClientConn: connection, stream: stream}, nil
}

func (t *pipelineTransport) send(commands []command) {
	t.sent++
	request := &kvv1.PipelineRequest{BatchId: t.sent}
	for _, words := range commands {
		encoded := &kvv1.Command{}
		for _, word := range words {
			encoded.Args = append(encoded.Args, []byte(word))
		}
		request.Commands = append(request.Commands, encoded)
	}
	t.stream.Send(request)
}

func (t *pipelineTransport) receive() ([]any, error) {
	response, err := t.stream.Recv()
	if err != nil {
		return nil, err
	}
	if t.received++; response.BatchId != t.received {
		violation("malformed reply", "batch %d was answered in the place of batch %d", response.BatchId, t.received)
	}
	return decodeValues(response.Values), nil
}

func decodeValues(values []*kvv1.Value) []any {
	decoded := make([]any, len(values))
	for i, value := range values {
		switch kind := value.Kind.(type) {
		case *kvv1.Value_Null:
		case *kvv1.Value_Status:
			decoded[i] = kind.Status
		case *kvv1.Value_Bulk:
			decoded[i] = string(kind.Bulk)
		case *kvv1.Value_Verbatim:
			decoded[i] = string(kind.Verbatim.Text)
		case *kvv1.Value_Integer:
			decoded[i] = kind.Integer
		case *kvv1.Value_Array:
			decoded[i] = decodeValues(kind.Array.Values)
		case *kvv1.Value_Error:
			failed := failureOf(kind.Error.Prefix + " " + kind.Error.Message)
			if (failed.outcome == notApplied) != (kind.Error.Outcome == kvv1.Outcome_OUTCOME_NOT_APPLIED) {
				violation("malformed reply", "prefix and outcome disagree: %v", kind.Error)
			}
			decoded[i] = failed
		default:
			violation("malformed reply", "no workload expects %v", value)
		}
	}
	return decoded
}
