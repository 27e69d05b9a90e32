// Package settings reads the cluster's addresses and credentials from the environment.
package settings

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// FromEnvironment returns a client configuration. There is no default endpoint, so that a program
// never writes to a cluster by accident.
func FromEnvironment() (clientv3.Config, error) {
	endpoints := os.Getenv("ETCD_ENDPOINTS")
	if endpoints == "" {
		return clientv3.Config{}, errors.New("set ETCD_ENDPOINTS to comma-separated client URLs")
	}
	config := clientv3.Config{
		Endpoints: strings.Split(endpoints, ","),
		Username:  os.Getenv("ETCD_USERNAME"),
		Password:  os.Getenv("ETCD_PASSWORD"),
	}
	if ca := os.Getenv("ETCD_CACERT"); ca != "" {
		files := transport.TLSInfo{
			TrustedCAFile: ca,
			CertFile:      os.Getenv("ETCD_CERT"),
			KeyFile:       os.Getenv("ETCD_KEY"),
		}
		var err error
		if config.TLS, err = files.ClientConfig(); err != nil {
			return config, fmt.Errorf("cannot load ETCD_CACERT, ETCD_CERT or ETCD_KEY: %w", err)
		}
	}
	return config, nil
}
