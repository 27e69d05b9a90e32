// Follows the undo guide for a deleted namespace, under a real controller manager.

package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
)

const (
	namespaceKey  = "/registry/namespaces/kept"
	namespaceKeys = "--kubernetes-namespace=kept"
	undoRounds    = 10
)

// The store is compacted, and the objects return from the backup while another client keeps writing.
func TestUndo(t *testing.T) {
	backups, utl, ctl := t.TempDir(), fromEnvironment(t, "QUORATEUTL"), fromEnvironment(t, "QUORATECTL")
	members := startMembers(t, 3, "--backup-dir="+backups)
	endpoints := "--endpoints=" + members[0].client() + "," + members[1].client() + "," + members[2].client()
	api := startAPI(t, members)
	t.Cleanup(func() { api.kill(t) })
	config := writeFile(t, fmt.Sprintf(kubeconfig, api.address, api.certificateFile, token))
	api.prepare(t)
	controllers := newProcess(t, "controller-manager", "CONTROLLER_MANAGER", "--kubeconfig="+config,
		"--secure-port=0", "--leader-elect=false", "--controllers=namespace-controller,garbage-collector-controller")
	controllers.start(t)
	api.fill(t, 0, objectCount)
	want := withoutVersions(t, api.list(t))
	informers := startInformers(t, config)
	informers.await(t, want)

	var written atomic.Int64
	stopWriting := sync.OnceFunc(every(t, probeInterval, func(_ context.Context, now time.Time) {
		api.call(t, "POST", "/api/v1/namespaces/default/configmaps", named(strconv.FormatInt(now.UnixNano(), 10)))
		written.Add(1)
	}))
	defer stopWriting()
	api.call(t, "DELETE", "/api/v1/namespaces/kept", nil)
	// This deletion follows the mistake, but is outside the namespace, so it must not be undone.
	api.call(t, "POST", "/api/v1/namespaces/default/secrets", named("obsolete"))
	api.call(t, "DELETE", "/api/v1/namespaces/default/secrets/obsolete", nil)
	informers.await(t, nil)

	var changes []change
	eventually(t, "the backup to have the deletion", func(context.Context) error {
		if changes = history(t, backups, namespaceKey); len(changes) == 0 || changes[len(changes)-1].Type != "delete" {
			return errors.New("the namespace still exists")
		}
		return nil
	})
	run(t, ctl, endpoints, "compaction", "--physical", strconv.FormatInt(changes[len(changes)-1].Revision, 10))
	t.Log("\n" + run(t, utl, "history", backups, namespaceKey))
	// The first change created the namespace, and the second marked it for deletion.
	mistake := changes[1].Revision
	t.Log("\n" + run(t, utl, "history", backups, "/registry/", "--prefix", namespaceKeys, "--deletes-only",
		fmt.Sprint("--since-revision=", mistake)))

	// The events have a lease.
	undo := []string{endpoints, "undo", "/registry/", "--prefix", namespaceKeys, "--with-leases",
		fmt.Sprint("--rev=", mistake-1), "--yes"}
	expectRefusal(t, "compacted", ctl, undo...)
	undo = append(undo, "--backup="+backups)
	// Without leader election, nothing in the store shows whether the controllers run.
	expectRefusal(t, "--controllers-stopped", ctl, undo...)
	controllers.kill(t)
	before, start := written.Load(), time.Now()
	t.Log("\n" + run(t, ctl, append(undo, "--controllers-stopped")...))
	controllers.start(t)
	t.Logf("the undo took %v, and %d other writes completed meanwhile", time.Since(start), written.Load()-before)
	stopWriting()
	compare(t, "the undo", want, withoutVersions(t, api.list(t)))
	// The API server closes a watch that cannot keep up with a burst, and the informer must resume it.
	closed := (&controlPlane{api: api}).scrape(t).increase(nil, "apiserver_terminated_watchers_total", "")
	t.Logf("the API server has closed %.0f slow watches", closed)
	informers.await(t, want)

	eventually(t, "a second add event for each object", func(context.Context) error {
		if added := informers.added.Load(); added != 2*objectCount {
			return fmt.Errorf("there were %d add events", added)
		}
		return nil
	})
	t.Logf("the informers saw all %d objects return", objectCount)
	// A terminating namespace would reject this.
	api.call(t, "POST", kinds[0].path, named("later"))
	for directory, count := range map[string]int64{"configmaps": written.Load(), "secrets": 0} {
		keys := run(t, ctl, endpoints, "get", "--prefix", "--keys-only", "/registry/"+directory+"/default/")
		if found := len(strings.Fields(keys)); int64(found) != count {
			t.Errorf("the default namespace has %d %s, expected %d", found, directory, count)
		}
	}
}

// Objects with owners keep their UIDs, although all controllers react to them.
func TestUndoKeepsOwnedObjects(t *testing.T) {
	members, ctl := startMembers(t, 1), fromEnvironment(t, "QUORATECTL")
	endpoints := "--endpoints=" + members[0].client()
	api := startAPI(t, members)
	t.Cleanup(func() { api.kill(t) })
	config := writeFile(t, fmt.Sprintf(kubeconfig, api.address, api.certificateFile, token))
	key := filepath.Join(t.TempDir(), "tokens.key")
	writeKey(t, key)
	controllers := newProcess(t, "controller-manager", "CONTROLLER_MANAGER", "--kubeconfig="+config,
		"--secure-port=0", "--service-account-private-key-file="+key, "--kube-api-qps=200")
	controllers.start(t)
	t.Cleanup(func() {
		if controllers.running != nil {
			controllers.kill(t)
		}
	})
	want := api.createShop(t)

	for round := range undoRounds {
		var response struct{ Header struct{ Revision int64 } }
		must(t, json.Unmarshal([]byte(run(t, ctl, endpoints, "get", "any", "--write-out=json")), &response))
		api.call(t, "DELETE", "/api/v1/namespaces/shop", nil)
		api.awaitDeletion(t, "/api/v1/namespaces/shop")
		undo := []string{endpoints, "undo", "/registry/", "--prefix", "--kubernetes-namespace=shop",
			fmt.Sprint("--rev=", response.Header.Revision), "--yes"}
		expectRefusal(t, "is renewing its lease", ctl, undo...)
		compare(t, "the refusal", nil, api.shopUIDs(t))

		controllers.kill(t)
		run(t, ctl, undo...)
		controllers.start(t)
		api.awaitControllers(t, fmt.Sprint("probe-", round))
		compare(t, fmt.Sprint("undo ", round+1), want, api.shopUIDs(t))
	}
}

// shopResources has the number of objects that the namespace has once the controllers are done.
var shopResources = map[string]int{
	"/apis/apps/v1/namespaces/shop/deployments":                1,
	"/apis/apps/v1/namespaces/shop/replicasets":                1,
	"/apis/apps/v1/namespaces/shop/statefulsets":               1,
	"/apis/apps/v1/namespaces/shop/controllerrevisions":        1,
	"/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices": 1,
	"/api/v1/namespaces/shop/configmaps":                       1,
	"/api/v1/namespaces/shop/persistentvolumeclaims":           3,
	"/api/v1/namespaces/shop/pods":                             6,
	"/api/v1/namespaces/shop/secrets":                          1,
	"/api/v1/namespaces/shop/serviceaccounts":                  2,
	"/api/v1/namespaces/shop/services":                         1,
}

func workloadNamed(name string, spec object) object {
	labels := object{"app": name}
	spec["replicas"], spec["selector"] = 3, object{"matchLabels": labels}
	spec["template"] = object{"metadata": object{"labels": labels},
		"spec": object{"containers": []object{{"name": "c", "image": "app"}}}}
	return object{"metadata": object{"name": name}, "spec": spec}
}

// createShop returns the UIDs of a new namespace's objects.
func (api *apiServer) createShop(t *testing.T) (uids map[string]string) {
	const core, apps = "/api/v1/namespaces/shop/", "/apis/apps/v1/namespaces/shop/"
	api.call(t, "POST", "/api/v1/namespaces", named("shop"))
	api.call(t, "POST", apps+"deployments", workloadNamed("web", object{}))
	claim := named("data")
	claim["spec"] = object{"accessModes": []string{"ReadWriteOnce"}, "resources": object{"requests": object{"storage": "1Gi"}}}
	api.call(t, "POST", apps+"statefulsets", workloadNamed("db", object{
		"podManagementPolicy": "Parallel", "volumeClaimTemplates": []object{claim},
		"persistentVolumeClaimRetentionPolicy": object{"whenDeleted": "Delete"},
	}))
	service := named("web")
	service["spec"] = object{"selector": object{"app": "web"}, "ports": []object{{"port": 80}}}
	api.call(t, "POST", core+"services", service)
	api.call(t, "POST", core+"serviceaccounts", named("robot"))
	api.call(t, "POST", core+"secrets", object{"type": "kubernetes.io/service-account-token",
		"metadata": object{"name": "robot", "annotations": object{"kubernetes.io/service-account.name": "robot"}}})

	total := 0
	for _, count := range shopResources {
		total += count
	}
	eventually(t, "the dependents", func(context.Context) error {
		claims, err := api.ask("GET", core+"persistentvolumeclaims", nil)
		must(t, err)
		owned := strings.Count(string(claims), `"kind":"StatefulSet"`)
		if uids = api.shopUIDs(t); len(uids) != total || owned != 3 {
			return fmt.Errorf("%d claims have an owner, among %v", owned, uids)
		}
		return nil
	})
	return uids
}

// shopUIDs omits the objects that are being deleted.
func (api *apiServer) shopUIDs(t *testing.T) map[string]string {
	uids := map[string]string{}
	for path := range shopResources {
		content, err := api.ask("GET", path, nil)
		must(t, err)
		var list struct {
			Items []struct {
				Metadata struct{ Name, UID, DeletionTimestamp string }
			}
		}
		must(t, json.Unmarshal(content, &list))
		for _, item := range list.Items {
			if item.Metadata.DeletionTimestamp == "" {
				uids[path+"/"+item.Metadata.Name] = item.Metadata.UID
			}
		}
	}
	return uids
}

// awaitControllers waits until the StatefulSet controller and the garbage collector have reacted to
// a new object, and thus to the objects that existed when they started.
func (api *apiServer) awaitControllers(t *testing.T, name string) {
	const sets = "/apis/apps/v1/namespaces/default/statefulsets"
	pod := "/api/v1/namespaces/default/pods/" + name + "-0"
	api.call(t, "POST", sets, workloadNamed(name, object{}))
	eventually(t, pod, func(context.Context) error {
		_, err := api.ask("GET", pod, nil)
		return err
	})
	api.call(t, "DELETE", sets+"/"+name, nil)
	api.awaitDeletion(t, pod)
}

func (api *apiServer) awaitDeletion(t *testing.T, path string) {
	eventually(t, "the deletion of "+path, func(context.Context) error {
		if status, _, err := api.send("GET", path, nil); status != 404 {
			return fmt.Errorf("status %d, error %v", status, err)
		}
		return nil
	})
}

func expectRefusal(t *testing.T, reason, program string, arguments ...string) {
	t.Helper()
	output, err := exec.Command(program, arguments...).CombinedOutput()
	if err == nil || !strings.Contains(string(output), reason) {
		t.Fatalf("%v must fail with %q: %s", arguments, reason, output)
	}
}

// change is one line of `quorateutl history`.
type change struct {
	Type     string
	Revision int64
}

func history(t *testing.T, backups, key string) (changes []change) {
	output, err := exec.Command(fromEnvironment(t, "QUORATEUTL"), "history", backups, key, "--write-out=json").Output()
	must(t, err)
	for line := range strings.Lines(string(output)) {
		var next change
		must(t, json.Unmarshal([]byte(line), &next))
		changes = append(changes, next)
	}
	return changes
}

// withoutVersions removes the resource versions, which are all that an undo changes in an object.
func withoutVersions(t *testing.T, objects map[string]string) map[string]string {
	stripped := map[string]string{}
	for path, content := range objects {
		var item object
		must(t, json.Unmarshal([]byte(content), &item))
		stripped[path] = comparableForm(t, item)
	}
	return stripped
}

// comparableForm also omits the type, which the items of some lists lack.
func comparableForm(t *testing.T, item object) string {
	unstructured.RemoveNestedField(item, "metadata", "resourceVersion")
	delete(item, "apiVersion")
	delete(item, "kind")
	content, err := json.Marshal(item)
	must(t, err)
	return string(content)
}

// kindInformers has one informer for each of kinds.
type kindInformers struct {
	stores map[string]cache.Store // By the path of the kind.
	added  atomic.Int64
}

func startInformers(t *testing.T, kubeconfigPath string) *kindInformers {
	config, err := clientcmd.BuildConfigFromFlags("", kubeconfigPath)
	must(t, err)
	client, informers := dynamic.NewForConfigOrDie(config), &kindInformers{stores: map[string]cache.Store{}}
	for _, kind := range kinds {
		base, name, _ := strings.Cut(kind.path, "/namespaces/kept/")
		version, err := schema.ParseGroupVersion(strings.SplitN(base, "/", 3)[2])
		must(t, err)
		resource := client.Resource(version.WithResource(name)).Namespace("kept")
		store, informer := cache.NewInformerWithOptions(cache.InformerOptions{
			ListerWatcher: &cache.ListWatch{
				ListWithContextFunc: func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
					return resource.List(ctx, options)
				},
				WatchFuncWithContext: func(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
					return resource.Watch(ctx, options)
				},
			},
			ObjectType: &unstructured.Unstructured{},
			Handler:    cache.ResourceEventHandlerFuncs{AddFunc: func(any) { informers.added.Add(1) }},
		})
		go informer.RunWithContext(t.Context())
		informers.stores[kind.path] = store
	}
	return informers
}

// await waits until the informers have exactly these objects.
func (informers *kindInformers) await(t *testing.T, want map[string]string) {
	eventually(t, "the informers", func(context.Context) error {
		cached := map[string]string{}
		for path, store := range informers.stores {
			for _, item := range store.List() {
				item := item.(*unstructured.Unstructured).DeepCopy()
				cached[path+"/"+item.GetName()] = comparableForm(t, item.Object)
			}
		}
		if !maps.Equal(cached, want) {
			return fmt.Errorf("the %d cached objects differ from the %d expected ones", len(cached), len(want))
		}
		return nil
	})
}
