<?php
// The PHP clients of docs/guides/connect.md. tests/system/test_connect.py describes the arguments, input and output.

$password = $argv[1];
[$host, $port] = explode(':', $argv[2]);
$nodes = array_slice($argv, 3);

$clients = [
    'phpredis' => function (string $key) use ($host, $port, $password) {
        static $redis = null;
        // begin snippet
        try {
            if ($redis === null) {
                $redis = new Redis();
                $redis->connect($host, $port, 2, null, 0, 5); // timeouts: 2 s to connect, 5 s to read
                $redis->auth($password);
            }
            return $redis->incr($key);
        } catch (RedisException $error) {
            $redis = null;
            throw $error;
        }
        // end snippet
    },
    'phpredis/cluster' => function (string $key) use ($nodes, $password) {
        static $cluster = null;
        // begin snippet
        try {
            $cluster ??= new RedisCluster(null, $nodes, 2, 5, false, $password);
            $value = $cluster->incr($key);
            return $value !== false ? $value : throw new RedisClusterException($cluster->getLastError());
        } catch (RedisClusterException $error) {
            $cluster = null;
            throw $error;
        }
        // end snippet
    },
];

while ($line = fgets(STDIN)) {
    [$name, $key] = explode(' ', trim($line));
    try {
        $result = var_export($clients[$name]($key), true);
    } catch (Exception $error) {
        $result = get_class($error) . ': ' . $error->getMessage();
    }
    echo "$key $result\n";
}
