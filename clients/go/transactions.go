package redan

import (
	"context"
	"errors"

	"github.com/redan-kv/redan/clients/go/kvv1"
)

// Comparison says how the string at a key must compare with another one.
type Comparison = kvv1.CompareResult

const (
	// Equal says that both are the same.
	Equal Comparison = kvv1.CompareResult_COMPARE_RESULT_UNSPECIFIED
	// NotEqual says that the string at the key is different or missing.
	NotEqual Comparison = kvv1.CompareResult_COMPARE_RESULT_NOT_EQUAL
	// Greater says that the string at the key comes later in byte order.
	Greater Comparison = kvv1.CompareResult_COMPARE_RESULT_GREATER
	// Less says that the string at the key comes earlier in byte order.
	Less Comparison = kvv1.CompareResult_COMPARE_RESULT_LESS
)

// Transaction has conditions on keys, and the commands to run if they hold or fail. They run atomically.
type Transaction struct {
	client  *Client
	request *kvv1.TxnRequest
	err     error
}

// Transaction returns an empty transaction. It is used by one goroutine at a time.
func (c *Client) Transaction() *Transaction {
	return &Transaction{client: c, request: &kvv1.TxnRequest{Database: c.options.database}}
}

func (t *Transaction) expect(what *kvv1.Compare) *Transaction {
	t.request.Compare = append(t.request.Compare, what)
	return t
}

// ExpectValue expects that the string at a key compares with this one in the given way.
func (t *Transaction) ExpectValue(key string, comparison Comparison, value []byte) *Transaction {
	return t.expect(&kvv1.Compare{Key: []byte(key), Target: &kvv1.Compare_Value{Value: value}, Result: comparison})
}

// ExpectExists expects that a key exists, of any type, or that it does not.
func (t *Transaction) ExpectExists(key string, exists bool) *Transaction {
	return t.expect(&kvv1.Compare{Key: []byte(key), Target: &kvv1.Compare_Exists{Exists: exists}})
}

// ExpectVersion expects that a key has not changed since this version was read (Equal), or that it has another version
// (NotEqual).
func (t *Transaction) ExpectVersion(key string, comparison Comparison, version uint64) *Transaction {
	return t.expect(&kvv1.Compare{Key: []byte(key), Target: &kvv1.Compare_Version{Version: version}, Result: comparison})
}

// ExpectLock expects that a lock is still held with this fencing token.
func (t *Transaction) ExpectLock(name string, token uint64) *Transaction {
	return t.expect(&kvv1.Compare{Key: []byte(name), Target: &kvv1.Compare_LockToken{LockToken: token}})
}

// Success adds a command to run if all conditions hold; arguments are those of Client.Execute.
func (t *Transaction) Success(args ...any) *Transaction {
	return t.add(&t.request.Success, args)
}

// Failure adds a command to run if any condition fails.
func (t *Transaction) Failure(args ...any) *Transaction {
	return t.add(&t.request.Failure, args)
}

func (t *Transaction) add(to *[]*kvv1.Command, args []any) *Transaction {
	words, err := arguments(args)
	if err != nil {
		t.err = errors.Join(t.err, err)
		return t
	}
	*to = append(*to, &kvv1.Command{Args: words})
	return t
}

// Execute runs the transaction. It returns whether all conditions held, and returns one result for each command that
// ran, in order. The error is that of the first command that failed, if one did; the others still ran.
func (t *Transaction) Execute(ctx context.Context) (bool, []Result, error) {
	if t.err != nil {
		return false, nil, t.err
	}
	t.request.RequestId = t.client.newID()
	response, err := write(ctx, t.client, kvv1.KVServiceClient.Txn, t.request)
	if err != nil {
		return false, nil, err
	}
	results := make([]Result, len(response.GetValues()))
	for position, value := range response.GetValues() {
		results[position] = resultOf(value)
		if failure := results[position].Err; failure != nil && err == nil {
			err = failure
		}
	}
	return response.GetSucceeded(), results, err
}

func resultOf(value *kvv1.Value) Result {
	found := valueOf(value)
	if failure, is := found.(*Error); is {
		return Result{Err: failure}
	}
	return Result{Value: found}
}
