// Informers that run for the cluster's whole life, and their comparison with the store.

package kubernetes

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	appsv1 "k8s.io/api/apps/v1"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	clientset "k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
)

type nodeHealth struct {
	notReady   int           // How often a ready node stopped being ready.
	longestGap time.Duration // The longest time between two renewals of a node's lease.
}

type observer struct {
	caches map[string]cache.Store // By the directory under /registry.
	mutex  sync.Mutex
	health nodeHealth
}

func startObserver(t *testing.T, client *clientset.Clientset) *observer {
	o := &observer{}
	watch := func(group cache.Getter, resource, namespace string, kind runtime.Object) cache.Store {
		store, informer := cache.NewInformerWithOptions(cache.InformerOptions{
			ListerWatcher: cache.NewListWatchFromClient(group, resource, namespace, fields.Everything()),
			ObjectType:    kind,
			Handler:       cache.ResourceEventHandlerFuncs{UpdateFunc: o.onUpdate},
		})
		go informer.RunWithContext(t.Context())
		return store
	}
	core, apps := client.CoreV1().RESTClient(), client.AppsV1().RESTClient()
	o.caches = map[string]cache.Store{
		"minions":     watch(core, "nodes", "", &corev1.Node{}),
		"pods":        watch(core, "pods", "", &corev1.Pod{}),
		"configmaps":  watch(core, "configmaps", "", &corev1.ConfigMap{}),
		"deployments": watch(apps, "deployments", "", &appsv1.Deployment{}),
		"replicasets": watch(apps, "replicasets", "", &appsv1.ReplicaSet{}),
	}
	// Leases never stop changing, so they are not compared with the store.
	watch(client.CoordinationV1().RESTClient(), "leases", corev1.NamespaceNodeLease, &coordinationv1.Lease{})
	return o
}

func (o *observer) onUpdate(before, after any) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	switch after := after.(type) {
	case *corev1.Node:
		if isReady(before.(*corev1.Node)) && !isReady(after) {
			o.health.notReady++
		}
	case *coordinationv1.Lease:
		gap := after.Spec.RenewTime.Sub(before.(*coordinationv1.Lease).Spec.RenewTime.Time)
		o.health.longestGap = max(o.health.longestGap, gap)
	}
}

// takeHealth returns the observations since the previous call.
func (o *observer) takeHealth() (health nodeHealth) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	health, o.health = o.health, nodeHealth{}
	return health
}

func isReady(node *corev1.Node) bool {
	for _, condition := range node.Status.Conditions {
		if condition.Type == corev1.NodeReady {
			return condition.Status == corev1.ConditionTrue
		}
	}
	return false
}

// checkCaches waits until each informer has exactly the objects and versions that every member has.
func (c *controlPlane) checkCaches(t *testing.T) {
	c.awaitRollouts(t)
	count := 0
	for directory, objects := range c.observer.caches {
		for _, m := range c.members {
			eventually(t, "the informer of "+directory+" to equal "+m.name, func(context.Context) error {
				stored, cached := m.versions(t, directory), map[string]string{}
				for _, item := range objects.List() {
					meta := item.(metav1.Object)
					cached[cache.MetaObjectToName(meta).String()] = meta.GetResourceVersion()
				}
				if len(stored) == 0 || !maps.Equal(stored, cached) {
					return fmt.Errorf("the %d cached objects differ from the %d stored ones", len(cached), len(stored))
				}
				return nil
			})
		}
		count += len(objects.ListKeys())
	}
	t.Logf("the informers equal every member: %d objects", count)
}

// versions reads the resource version of each object in a directory from the member.
func (m *member) versions(t *testing.T, directory string) map[string]string {
	prefix, versions := "/registry/"+directory+"/", map[string]string{}
	eventually(t, "a read from "+m.name, func(ctx context.Context) error {
		response, err := m.etcd.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
		if err != nil {
			return err
		}
		for _, kv := range response.Kvs {
			versions[strings.TrimPrefix(string(kv.Key), prefix)] = strconv.FormatInt(kv.ModRevision, 10)
		}
		return nil
	})
	return versions
}
