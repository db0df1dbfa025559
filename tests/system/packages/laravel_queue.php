<?php
// Delays so many jobs of 1 KB with Laravel's own queue, and takes them all once they are due.
// Arguments: host, port, number of jobs. It prints how many different jobs it got.

foreach (['Container', 'Events', 'Queue', 'Redis'] as $package) {
    require "Illuminate/$package/autoload.php";
}

[, $host, $port, $count] = $argv;
$container = new Illuminate\Container\Container();
$server = ['host' => $host, 'port' => (int) $port, 'read_timeout' => 60];
$redis = new Illuminate\Redis\RedisManager($container, 'phpredis', ['default' => $server]);
$queue = new Illuminate\Queue\RedisQueue($redis);
$queue->setContainer($container);

for ($number = 0; $number < $count; $number++) {
    $queue->later(0, 'SendMail', ['number' => $number, 'text' => str_repeat('x', 1000)]);
}
$numbers = [];
// The first pop moves all due jobs with one script.
while ($job = $queue->pop()) {
    $numbers[$job->payload()['data']['number']] = true;
    $job->delete();
}
echo count($numbers), "\n";
