<?php
// Checks the PHP client that openapi-generator makes. The argument is the URL of a node.

declare(strict_types=1);

use OpenAPI\Client\{Api\DefaultApi, ApiException, Configuration, Model, ObjectSerializer};

require 'GuzzleHttp/autoload.php';
spl_autoload_register(function ($class) {
    if (str_starts_with($class, 'OpenAPI\\')) {
        require strtr($class, ['OpenAPI\Client' => __DIR__ . '/annulus/lib', '\\' => '/']) . '.php';
    }
});
set_error_handler(fn ($level, $text, $file, $line) => throw new ErrorException($text, 0, $level, $file, $line));

// More than 32 bits.
const LARGE = 5 << 30;
const BYTES = "\xff\0\n\xc3\"";

$configuration = Configuration::getDefaultConfiguration()
    ->setHost($argv[1])
    ->setBooleanFormatForQueryString(Configuration::BOOLEAN_FORMAT_STRING);
$api = new DefaultApi(config: $configuration);
foreach (['values', 'keys', 'tokens', 'counters', 'sets', 'feeds', 'batches', 'problems', 'documents'] as $check) {
    $check($api);
}

function values(DefaultApi $api): void
{
    $api->write('php', 'bytes', body: BYTES, w: 'all', sloppy: false);
    equal('bytes', contents($api->read('php', 'bytes', read_quorum: ['r' => 'all'])), BYTES);
    $api->write('php', 'empty', w: '1', expires: date(DATE_RFC3339, time() + 3600));
    equal('an empty value', contents($api->read('php', 'empty')), '');
    $api->write('php', 'zero', body: '0');
    equal('a value that PHP takes for false', contents($api->read('php', 'zero')), '0');
    $api->write('php', 'page', body: '<p>', contentType: 'text/html');
    [$file, , $headers] = $api->readWithHttpInfo('php', 'page');
    equal('a value with a type', [contents($file), $headers['content-type']], ['<p>', ['text/html']]);
}

function keys(DefaultApi $api): void
{
    foreach (['a b/c+d//ü?%', "a b/\xff"] as $key) {
        $api->write('php-keys', $key, body: $key);
        equal("the value of $key", contents($api->read('php-keys', $key)), $key);
    }
    $first = $api->callList('php-keys', prefix: 'a b/', limit: 1);
    equal('the first page', $first->getKeys(), ['a b/c+d//ü?%']);
    $last = $api->callList('php-keys', start: $first->getNext());
    equal('the last page', [$last->getKeys()[0]->base64, $last->getNext()], ['YSBiL/8=', null]);
}

function tokens(DefaultApi $api): void
{
    [, , $headers] = $api->writeWithHttpInfo('php', 'cart', body: 'old');
    $api->write('php', 'cart', body: 'one', annulus_context: $headers['annulus-context'][0]);
    $api->write('php', 'cart', body: 'two', annulus_context: $headers['annulus-context'][0]);
    [$read, , $headers] = $api->readWithHttpInfo('php', 'cart');
    equal('siblings', array_map(fn ($sibling) => $sibling->getValue(), $read->getSiblings()), ['b25l', 'dHdv']);
    $api->write('php', 'cart', body: 'both', annulus_context: $headers['annulus-context'][0]);
    equal('merged siblings', contents($api->read('php', 'cart')), 'both');
    $api->delete('php', 'cart');
    equal('a deleted key', problem(fn () => $api->read('php', 'cart'))->getStatus(), 404);
}

function counters(DefaultApi $api): void
{
    $bucket = $api->declareBucket('php-counters', new Model\BucketSpec(['conflicts' => 'counter', 'r' => 1, 'w' => 'all']));
    equal('quorums', [$bucket->getR(), $bucket->getW()], [1, 'all']);
    $api->change('increment', 'php-counters', 'a/b');
    [, , $headers] = $api->changeWithHttpInfo('increment', 'php-counters', 'a/b', by: LARGE, w: 'all');
    equal('the count', $headers['annulus-count'], ['5368709121']);
    equal('the counter', contents($api->read('php-counters', 'a/b')), '5368709121');
}

function sets(DefaultApi $api): void
{
    $api->declareBucket('php-sets', new Model\BucketSpec(['conflicts' => 'set']));
    $api->change('add', 'php-sets', 'tags', body: 'red');
    equal('the set', contents($api->read('php-sets', 'tags')), '["red"]');
}

function feeds(DefaultApi $api): void
{
    $api->write('php-feed', 'a/b', body: BYTES);
    $page = lines($api->changes('php-feed', since: '0', include: 'value'), Model\Change::class);
    equal('the snapshot', [$page[0]->getState(), $page[1]->getKey(), $page[2]->getState()], ['begin', 'a/b', 'end']);
    equal('the value of an event', base64_decode($page[1]->getValue()), BYTES);
    $api->delete('php-feed', 'a/b', annulus_context: $page[1]->getContext());
    $page = lines($api->changes('php-feed', since: end($page)->getToken(), mode: 'poll'), Model\Change::class);
    equal('the next event', $page[0]->getReason(), 'deleted');
}

function batches(DefaultApi $api): void
{
    $note = ['bucket' => 'php', 'key' => 'note'];
    $put = new Model\Operation(['op' => 'put', 'text' => '{not JSON', 'content_type' => 'application/json'] + $note);
    $get = new Model\Operation(['op' => 'get'] + $note);
    $results = lines($api->batch(json_encode($put) . "\n" . json_encode($get)), Model\Result::class);
    equal('results', [$results[0]->getStatus(), $results[1]->getValue()], [204, 'e25vdCBKU09O']);
    equal('a value of another type', contents($api->read('php', 'note')), '{not JSON');
}

function problems(DefaultApi $api): void
{
    $problem = problem(fn () => $api->read('php', 'bytes', read_quorum: ['r' => '9']));
    equal('the problem', $problem->getType(), 'urn:annulus:problem:invalid-parameter');
    $problem = problem(fn () => $api->write('php', 'bytes', body: 'new', if_none_match: '*'));
    equal('a failed condition', $problem->getStatus(), 412);
}

function documents(DefaultApi $api): void
{
    $account = $api->putAccount('php', new Model\AccountSpec(['limits' => new Model\LimitsSpec(['bytes' => LARGE])]));
    equal('a size', $account->getLimits()->getBytes(), LARGE);
    $api->replaceToken('token', 'php');
    $consumer = $api->putConsumer('php', new Model\ConsumerSpec(['bucket' => 'php', 'prefix' => 'a/']));
    equal('a prefix', $consumer->getPrefix(), 'a/');
    $api->explain('php', 'bytes');
    $api->locate('php', 'bytes');
    foreach (['accounts', 'buckets', 'cluster', 'overview', 'regions', 'replication', 'ring', 'security', 'traffic'] as $name) {
        $api->$name();
    }
    lines($api->recording(), Model\RecordedEvent::class);
}

function contents(SplFileObject $file): string
{
    $contents = file_get_contents($file->getPathname());
    unlink($file->getPathname());
    return $contents;
}

function lines(string $text, string $class): array
{
    return array_map(fn ($line) => ObjectSerializer::deserialize($line, $class), explode("\n", trim($text)));
}

function problem(callable $request): Model\Problem
{
    try {
        $request();
    } catch (ApiException $refusal) {
        return $refusal->getResponseObject();
    }
    throw new LogicException('expected a refusal');
}

function equal(string $what, mixed $got, mixed $expected): void
{
    if ($got !== $expected) {
        throw new LogicException("$what: expected " . var_export($expected, true) . ', got ' . var_export($got, true));
    }
}
