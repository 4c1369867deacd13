// Checks the Go client that openapi-generator makes. The argument is the URL of a node.
package main

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net/http"
	"os"
	"reflect"
	"strings"
	"time"

	annulus "github.com/GIT_USER_ID/GIT_REPO_ID"
)

// More than 32 bits.
const large int64 = 5 << 30

var (
	api   *annulus.DefaultAPIService
	ctx   = context.Background()
	bytes = []byte{0xff, 0, '\n', 0xc3, '"'}
)

func main() {
	configuration := annulus.NewConfiguration()
	configuration.Servers[0].URL = os.Args[1]
	api = annulus.NewAPIClient(configuration).DefaultAPI
	for _, check := range []func(){values, keys, tokens, counters, sets, feeds, batches, problems, documents} {
		check()
	}
}

func values() {
	must(api.Write(ctx, "go", "bytes").Body(bytes).W("all").Sloppy(false).Execute())
	equal("bytes", read(api.Read(ctx, "go", "bytes").ReadQuorum(map[string]string{"r": "all"})), string(bytes))
	must(api.Write(ctx, "go", "empty").W("1").Expires(time.Now().Add(time.Hour)).Execute())
	equal("an empty value", read(api.Read(ctx, "go", "empty")), "")
}

func keys() {
	for _, key := range []string{"a b/c+d//ü?%", "a b/\xff"} {
		must(api.Write(ctx, "go-keys", key).Body(key).Execute())
		equal("the value of "+key, read(api.Read(ctx, "go-keys", key)), key)
	}
	first := result(api.List(ctx, "go-keys").Prefix("a b/").Limit(1).Execute())
	equal("the first page", first.Keys, []any{"a b/c+d//ü?%"})
	last := result(api.List(ctx, "go-keys").Start(first.GetNext()).Execute())
	equal("the last page", last.Keys, []any{map[string]any{"base64": "YSBiL/8="}})
}

func tokens() {
	token := must(api.Write(ctx, "go", "cart").Body("old").Execute()).Header.Get("Annulus-Context")
	must(api.Write(ctx, "go", "cart").Body("one").AnnulusContext(token).Execute())
	must(api.Write(ctx, "go", "cart").Body("two").AnnulusContext(token).Execute())
	_, response, err := api.Read(ctx, "go", "cart").Execute()
	siblings := model[annulus.Siblings](err).Siblings
	equal("siblings", []any{len(siblings), siblings[0].Value}, []any{2, "b25l"})
	token = response.Header.Get("Annulus-Context")
	must(api.Write(ctx, "go", "cart").Body("both").AnnulusContext(token).Execute())
	equal("merged siblings", read(api.Read(ctx, "go", "cart")), "both")
	must(api.Delete(ctx, "go", "cart").Execute())
	_, _, err = api.Read(ctx, "go", "cart").Execute()
	equal("a deleted key", model[annulus.Problem](err).Status, int32(404))
}

func counters() {
	spec := annulus.BucketSpec{R: 1, W: "all"}
	spec.SetConflicts(annulus.COUNTER)
	bucket := result(api.DeclareBucket(ctx, "go-counters").BucketSpec(spec).Execute())
	equal("quorums", []any{bucket.R, bucket.W}, []any{1.0, "all"})
	must(api.Change(ctx, "go-counters", "a/b").Op("increment").Execute())
	response := must(api.Change(ctx, "go-counters", "a/b").Op("increment").By(large).W("all").Execute())
	equal("the count", response.Header.Get("Annulus-Count"), "5368709121")
	equal("the counter", read(api.Read(ctx, "go-counters", "a/b")), "5368709121")
}

func sets() {
	var spec annulus.BucketSpec
	spec.SetConflicts(annulus.SET)
	result(api.DeclareBucket(ctx, "go-sets").BucketSpec(spec).Execute())
	must(api.Change(ctx, "go-sets", "tags").Op("add").Body("red").Execute())
	equal("the set", read(api.Read(ctx, "go-sets", "tags")), `["red"]`)
}

func feeds() {
	must(api.Write(ctx, "go-feed", "a/b").Body(bytes).Execute())
	page := lines[annulus.Change](result(api.Changes(ctx, "go-feed").Since("0").Include("value").Execute()))
	equal("the snapshot", []any{page[0].GetState(), page[1].Key, page[2].GetState()}, []any{"begin", "a/b", "end"})
	equal("the value of an event", page[1].GetValue(), base64.StdEncoding.EncodeToString(bytes))
	must(api.Delete(ctx, "go-feed", "a/b").AnnulusContext(page[1].GetContext()).Execute())
	poll := api.Changes(ctx, "go-feed").Since(page[len(page)-1].GetToken()).Mode("poll")
	equal("the next event", lines[annulus.Change](result(poll.Execute()))[0].GetReason(), "deleted")
}

func batches() {
	put, get := annulus.NewOperation("go", "put"), annulus.NewOperation("go", "get")
	put.SetKey("note")
	put.SetText("{not JSON")
	put.SetContentType("application/json")
	get.SetKey("note")
	body := string(must(json.Marshal(put))) + "\n" + string(must(json.Marshal(get)))
	results := lines[annulus.Result](result(api.Batch(ctx).Body(body).Execute()))
	equal("results", []any{results[0].Status, results[1].GetValue()}, []any{int32(204), "e25vdCBKU09O"})
	equal("a value of another type", read(api.Read(ctx, "go", "note")), "{not JSON")
}

func problems() {
	_, _, err := api.Read(ctx, "go", "bytes").ReadQuorum(map[string]string{"r": "9"}).Execute()
	problem := model[annulus.Problem](err)
	equal("the problem", problem.Type, "urn:annulus:problem:invalid-parameter")
	equal("its parameter", problem.AdditionalProperties["parameter"], "r")
	_, err = api.Write(ctx, "go", "bytes").Body("new").IfNoneMatch("*").Execute()
	equal("a failed condition", model[annulus.Problem](err).Status, int32(412))
}

func documents() {
	var limits annulus.LimitsSpec
	limits.SetBytes(large)
	var spec annulus.AccountSpec
	spec.SetLimits(limits)
	account := result(api.PutAccount(ctx, "go").AccountSpec(spec).Execute())
	equal("a size", account.Limits.GetBytes(), large)
	result(api.ReplaceToken(ctx, "go").Op("token").Execute())
	consumer := annulus.ConsumerSpec{Bucket: "go", Prefix: "a/"}
	equal("a prefix", result(api.PutConsumer(ctx, "go").ConsumerSpec(consumer).Execute()).Prefix, "a/")
	result(api.Accounts(ctx).Execute())
	result(api.Buckets(ctx).Execute())
	result(api.Cluster(ctx).Execute())
	result(api.Explain(ctx, "go", "bytes").Execute())
	result(api.Locate(ctx, "go", "bytes").Execute())
	result(api.Overview(ctx).Execute())
	result(api.Regions(ctx).Execute())
	result(api.Replication(ctx).Execute())
	result(api.Ring(ctx).Execute())
	result(api.Security(ctx).Execute())
	result(api.Traffic(ctx).Execute())
	lines[annulus.RecordedEvent](result(api.Recording(ctx).Execute()))

	var later annulus.Status
	equal("a member of a later version", json.Unmarshal([]byte(`{"status":"ok","new":1}`), &later), nil)
}

func read(request annulus.ApiReadRequest) string {
	file := result(request.Execute())
	if file == nil {
		return ""
	}
	defer os.Remove(file.Name())
	defer file.Close()
	return string(must(io.ReadAll(file)))
}

func lines[T any](text string) (all []T) {
	for decoder := json.NewDecoder(strings.NewReader(text)); decoder.More(); {
		var line T
		err := decoder.Decode(&line)
		all = append(all, must(line, err))
	}
	return all
}

// model returns the document that came with an error.
func model[T any](err error) T {
	var refusal *annulus.GenericOpenAPIError
	if !errors.As(err, &refusal) || refusal.Model() == nil {
		log.Panicf("expected an error with a document, got: %v", err)
	}
	return refusal.Model().(T)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func result[T any](value T, _ *http.Response, err error) T {
	return must(value, err)
}

func equal(what string, got, expected any) {
	if !reflect.DeepEqual(got, expected) {
		log.Panicf("%s: expected %#v, got %#v", what, expected, got)
	}
}
