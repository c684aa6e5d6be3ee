module store

go 1.24.0

require (
	github.com/antithesishq/antithesis-sdk-go v0.7.2
	go.etcd.io/gofail v0.2.0
)
