// The load on the control plane: nodes, deployments, rollouts, and a client whose writes are checked.

package kubernetes

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/yaml"
)

const (
	replicas        = 25
	namespaceCount  = 20
	rolloutInterval = 5 * time.Second
	probeInterval   = 50 * time.Millisecond
	// Controllers give a request to renew their lease this long.
	probeTimeout = 5 * time.Second
)

func deploymentCount() int { return (*podCount + replicas - 1) / replicas }

func deploymentName(number int) (namespace, name string) {
	return fmt.Sprintf("team-%d", number%namespaceCount), fmt.Sprintf("service-%d", number)
}

func named(name string) object { return object{"metadata": object{"name": name}} }

// scaleUp creates the nodes and the deployments, and waits until every pod runs.
func (c *controlPlane) scaleUp(t *testing.T) {
	for number := range *nodeCount {
		node, size := named(fmt.Sprintf("node-%d", number)), object{"cpu": "64", "memory": "256Gi", "pods": "110"}
		node["status"] = object{"capacity": size, "allocatable": size}
		c.api.call(t, "POST", "/api/v1/nodes", node)
	}
	for number := range min(namespaceCount, deploymentCount()) {
		namespace, _ := deploymentName(number)
		c.api.call(t, "POST", "/api/v1/namespaces", named(namespace))
		c.api.await(t, "/api/v1/namespaces/"+namespace+"/serviceaccounts/default")
	}
	var template corev1.PodTemplateSpec
	must(t, yaml.UnmarshalStrict([]byte(readFile(t, "testdata/pod.yaml")), &template))
	for number := range deploymentCount() {
		namespace, name := deploymentName(number)
		template.Labels["app"] = name
		deployment := named(name)
		deployment["spec"] = object{"replicas": replicas, "selector": object{"matchLabels": object{"app": name}}, "template": template}
		c.api.call(t, "POST", "/apis/apps/v1/namespaces/"+namespace+"/deployments", deployment)
	}
	c.awaitRollouts(t)
}

func (c *controlPlane) awaitRollouts(t *testing.T) {
	eventually(t, "the rollouts", func(context.Context) error {
		finished := 0
		for _, item := range c.observer.caches["deployments"].List() {
			deployment := item.(*appsv1.Deployment)
			status := deployment.Status
			if status.ObservedGeneration == deployment.Generation && status.Replicas == replicas &&
				status.UpdatedReplicas == replicas && status.AvailableReplicas == replicas {
				finished++
			}
		}
		if finished < deploymentCount() {
			return fmt.Errorf("%d of %d have finished", finished, deploymentCount())
		}
		return nil
	})
}

// probe is one attempt to create an object.
type probe struct {
	key        string
	start, end time.Time
	version    string // The acknowledged resource version, or empty after an error.
}

// underLoad runs action during rollouts and probes. Both have a fixed rate, so that a slow store
// does not get less load.
func (c *controlPlane) underLoad(t *testing.T, action func()) (probes []probe) {
	defer every(t, rolloutInterval, func(ctx context.Context, now time.Time) {
		namespace, name := deploymentName(int(now.UnixNano()/int64(rolloutInterval)) % deploymentCount())
		patch := fmt.Appendf(nil, `{"spec":{"template":{"metadata":{"annotations":{"release":"%d"}}}}}`, now.Unix())
		// A failure appears in the API server's metrics.
		_, _ = c.client.AppsV1().Deployments(namespace).Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{})
	})()
	var mutex sync.Mutex
	defer every(t, probeInterval, func(ctx context.Context, now time.Time) {
		name := strconv.FormatInt(now.UnixNano(), 10)
		version := c.createConfigMap(ctx, "default", name, name)
		mutex.Lock()
		defer mutex.Unlock()
		probes = append(probes, probe{"default/" + name, now, time.Now(), version})
	})()
	action()
	return
}

// createConfigMap makes one attempt, and returns the resource version if it succeeds.
func (c *controlPlane) createConfigMap(ctx context.Context, namespace, name, content string) string {
	var created corev1.ConfigMap
	body := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: name}, Data: map[string]string{"content": content}}
	request := c.client.CoreV1().RESTClient().Post().Namespace(namespace).Resource("configmaps").MaxRetries(0)
	if request.Body(body).Do(ctx).Into(&created) != nil {
		return ""
	}
	return created.ResourceVersion
}

// every starts request at each interval. The returned function stops that, and waits for all calls.
func every(t *testing.T, interval time.Duration, request func(context.Context, time.Time)) (stop func()) {
	var calls sync.WaitGroup
	done, ticks := make(chan struct{}), time.Tick(interval)
	calls.Go(func() {
		for {
			select {
			case <-done:
				return
			case now := <-ticks:
				calls.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), probeTimeout)
					defer cancel()
					request(ctx, now)
				})
			}
		}
	})
	return func() {
		close(done)
		calls.Wait()
	}
}
