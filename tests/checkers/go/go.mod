module redan.tests/checkers

go 1.27.0

require (
	github.com/anishathalye/porcupine v1.3.1
	github.com/redan-kv/redan/clients/go v0.0.0
	google.golang.org/grpc v1.86.0
)

require (
	golang.org/x/net v0.65.0 // indirect
	golang.org/x/sys v0.51.0 // indirect
	golang.org/x/text v0.45.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20261221170044-6871568f69e5 // indirect
	google.golang.org/protobuf v1.36.12 // indirect
)

// Only the generated stubs of this module are used.
replace github.com/redan-kv/redan/clients/go => ../../../clients/go
