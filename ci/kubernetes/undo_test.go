// Follows the undo guide: a namespace is deleted, the store is compacted, and the objects return
// from the backup while another client keeps writing.

package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os/exec"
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
)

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
	if output, err := exec.Command(ctl, undo...).CombinedOutput(); err == nil || !strings.Contains(string(output), "compacted") {
		t.Fatalf("undo without the backup must fail after the compaction: %s", output)
	}
	before, start := written.Load(), time.Now()
	t.Log("\n" + run(t, ctl, append(undo, "--backup="+backups)...))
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
