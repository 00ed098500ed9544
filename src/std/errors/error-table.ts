/**
 * The table of all error codes. Every error that Headrace reports has a code from this table. The code is stable, and
 * the message names the affected object and the remedy.
 *
 * `retryable` is true if the same call may succeed later without any change by the caller. `status` is the HTTP status
 * that the server responds with.
 */
export interface ErrorEntry {
  readonly status: number
  readonly retryable: boolean
  /** A short summary of the error. It is used as the `title` of the problem document (RFC 9457). */
  readonly title: string
  /** The action that the user should take to resolve the error. */
  readonly remedy: string
}

const entry = (status: number, retryable: boolean, title: string, remedy: string): ErrorEntry =>
  Object.freeze({ status, retryable, title, remedy })

export const errorTable = Object.freeze({
  // Errors in a caller's request.
  'body-not-json': entry(400, false, 'The body is not JSON', 'Send valid JSON, encoded as UTF-8.'),
  'body-too-large': entry(413, false, 'The body is too large', "Send a smaller body, or raise the server's limit."),
  'body-too-deep': entry(400, false, 'The body is nested too deeply', 'Flatten the document, or raise jsonDepthMax.'),
  'body-forbidden-key': entry(
    400,
    false,
    'The body contains a forbidden property',
    'Remove the properties __proto__ and constructor.prototype.',
  ),
  'body-missing': entry(400, false, 'The body is missing', "Send the command's input as a JSON document."),
  'media-type-unsupported': entry(
    415,
    false,
    'The media type is not supported',
    'Send application/json, or application/x-ndjson for many commands.',
  ),
  'input-invalid': entry(400, false, 'The input does not match the schema', 'Correct the fields listed in `issues`.'),
  'parameter-invalid': entry(400, false, 'A request parameter is not valid', 'Correct the parameter named in the message.'),
  'key-invalid': entry(400, false, "The command's key is not valid", 'Return a string of 1 to 512 bytes or a safe integer from key().'),
  'id-missing': entry(
    400,
    false,
    'The Idempotency-Key is missing',
    'Send an Idempotency-Key header, with a new value for each new command.',
  ),
  'id-invalid': entry(400, false, 'The Idempotency-Key is not valid', 'Send one key of 1 to 128 visible ASCII characters.'),
  'id-reused': entry(
    422,
    false,
    'The Idempotency-Key was already used with a different input',
    'Use a new key for a new command. To retry a command, send the same input.',
  ),
  'tenant-invalid': entry(400, false, 'The tenant is not valid', 'Use 1 to 128 visible ASCII characters without a slash.'),
  'caller-unknown': entry(401, false, 'The request is not authenticated', 'Sign in, and send the credentials that this app expects.'),
  'caller-refused': entry(
    403,
    false,
    'The caller is not allowed to make this request',
    'Send the request as a caller that has permission.',
  ),
  'identify-failed': entry(
    503,
    true,
    'The app could not identify the caller',
    "Retry the request. If you operate the app, see the node's log.",
  ),
  'command-unknown': entry(404, false, 'There is no such command', 'See /openapi.json for the commands of this app.'),
  'query-unknown': entry(404, false, 'There is no such query', 'See /openapi.json for the queries of this app.'),
  'query-rejected': entry(422, false, 'The query rejected the request', "See the app's code in `reason`."),
  'query-not-watchable': entry(
    400,
    false,
    'The query cannot be watched',
    'Make the query live. If it uses SQL, give it a key, and list that key in invalidates of the commands that change its result.',
  ),
  'watch-outdated': entry(409, true, "The key of the live query, or the caller's access, may have changed", 'Open the stream again.'),
  'route-unknown': entry(404, false, 'There is no such route', 'See /openapi.json for the routes of this app.'),
  'method-not-allowed': entry(405, false, 'The method is not allowed here', 'Use a method listed in the Allow header.'),
  'outcome-missing': entry(
    404,
    false,
    'There is no such outcome',
    'Check the id and the tenant. Either the id was never accepted for this tenant, or its outcome is past the retention period.',
  ),
  'headers-too-large': entry(
    431,
    false,
    'The URL and the headers are too large',
    'Send fewer or shorter headers, or a query with a shorter input.',
  ),
  'request-malformed': entry(400, false, 'The request is not valid HTTP', 'Correct the request. No part of it was used.'),
  'request-timeout': entry(408, true, 'The request did not arrive in time', 'Resend the request, and transmit it faster.'),
  'line-too-long': entry(413, false, 'A line of the bulk request is too long', "Send shorter lines, or raise the server's limit."),

  // Errors caused by the node's limits or state.
  'overloaded': entry(429, true, 'Too many commands are in flight', 'Send the command again after Retry-After seconds.'),
  'rate-limited': entry(429, true, "Commands exceed the app's rate limit", 'Send the command again after Retry-After seconds.'),
  'streams-full': entry(
    429,
    true,
    'Too many streams are open',
    'Reopen the stream after Retry-After seconds, or request the outcome without waiting.',
  ),
  'connections-full': entry(503, true, 'The node has too many open connections', 'Send the request again after Retry-After seconds.'),
  'queue-full': entry(503, true, 'The queue is full', 'Send the command again after Retry-After seconds.'),
  'queue-slow': entry(503, true, 'Commands would wait too long in the queue', 'Send the command again after Retry-After seconds.'),
  'key-blocked': entry(503, true, 'The key is blocked by a dead-lettered command', 'Redrive or drop the dead letter: headrace dlq ls.'),
  'stopping': entry(
    503,
    true,
    'The node is stopping',
    'Retry with the same id. Another node, or this node after a restart, will accept the request.',
  ),
  'not-ready': entry(503, true, 'The node is not ready', 'Wait until /readyz responds with 200.'),
  'partition-unavailable': entry(
    503,
    true,
    "An operator's request needs a partition that does not respond",
    'Find the cause with headrace nodes, remove it, and send the request again.',
  ),
  'owner-changed': entry(503, true, 'Another node now applies the commands', 'Send the command again with the same id.'),
  'home-taken': entry(
    503,
    true,
    'Another node has become the owner of home',
    'No action is needed. This node becomes a standby and forwards its commands to the new owner.',
  ),
  'node-name-taken': entry(
    500,
    false,
    'Another node has this name',
    'Give each node that shares home a unique name, or leave the name unset.',
  ),
  'node-version-differs': entry(
    503,
    true,
    'A node runs another version of Headrace',
    'Stop all nodes of the old version first, and then start the new nodes. Use the command line of the version that the nodes run.',
  ),
  'node-alone': entry(
    409,
    false,
    'No other node could take over',
    'Stop the node instead of draining it, or start another node on the same home.',
  ),
  'node-unknown': entry(404, false, 'There is no such node', 'List the nodes: headrace nodes.'),
  'outcome-unknown': entry(
    503,
    true,
    'The command may or may not have been applied',
    'Send the command again with the same id. It is applied only once.',
  ),
  'storage-failed': entry(
    503,
    true,
    'The storage failed',
    "See the node's log. Free disk space or repair the disk, then restart the node.",
  ),
  'outcome-pending': entry(503, true, 'The command is safely stored but has no outcome yet', "Request the outcome by the command's id."),
  'wait-aborted': entry(499, true, 'The caller stopped waiting', "Request the outcome by the command's id."),

  // Errors in the app's own code.
  'handler-failed': entry(500, false, "The app's code failed", "See the dead letter (headrace dlq show) or the node's log."),
  'handler-died': entry(
    500,
    false,
    'The process died each time the command ran alone',
    "See the node's log, fix the handler, then run headrace dlq redrive.",
  ),
  'handler-timeout': entry(500, false, "The command's handler timed out", 'Limit how long the handler waits, or raise handlerTimeoutMs.'),
  'decide-impure': entry(
    500,
    false,
    'decide() changed the state and then rejected the command',
    'Return reject() before the first change to the state.',
  ),
  'decide-invalid': entry(500, false, 'decide() did not return a decision', 'Return accept(…) or reject(…), not a promise.'),
  'result-invalid': entry(500, false, 'The result cannot be stored as JSON', 'Return plain data that is smaller than resultBytesMax.'),
  'follow-up-invalid': entry(
    500,
    false,
    'A command sent an invalid follow-up',
    'Correct the input, the time or the name that the dead letter mentions, then run headrace dlq redrive.',
  ),
  'follow-up-rejected': entry(
    500,
    false,
    "A follow-up was rejected, and its command has onRejected: 'dead-letter'",
    'Remove the reason for the rejection and run headrace dlq redrive, or undo the earlier steps and drop the dead letter.',
  ),
  'cancel-missed': entry(
    500,
    false,
    'In a test app, a cancel did not reach a follow-up in another partition',
    'Name the routing value of the follow-up: cancel: [{ name, routingValue }].',
  ),
  'follow-up-cycle': entry(
    500,
    false,
    'Too many follow-ups have sent each other without a delay',
    'End the cycle, or give one of its follow-ups an afterMs.',
  ),
  'send-too-large': entry(
    500,
    false,
    'A command sent too many follow-ups or events',
    'Send a part of them, with a follow-up that sends the rest, or raise sendBytesMax.',
  ),
  'perform-failed': entry(
    500,
    false,
    'perform() has failed, and is not retried any more',
    'Check the service that it calls, then run headrace dlq redrive.',
  ),
  'perform-died': entry(
    500,
    false,
    'perform() ended the process that ran it',
    "See the node's log, fix perform, then run headrace dlq redrive.",
  ),
  'table-invalid': entry(
    500,
    false,
    'A declared table does not match the database',
    'Correct the declaration with table(), or change the table in the database.',
  ),
  'table-misused': entry(500, false, 'A handler made an invalid call on a table', 'Correct the call named in the message.'),
  'table-limit': entry(
    500,
    false,
    'A handler read or wrote too much through its tables',
    'Narrow the read, or split the work into several commands.',
  ),
  'transaction-closed': entry(
    500,
    false,
    'The database handle was used after its transaction ended',
    'Await every database call before the handler returns.',
  ),
  'query-failed': entry(500, true, "The query failed in the app's code", "See the node's log."),
  'query-timeout': entry(504, true, 'The query timed out', 'Make the query cheaper, or raise queryTimeoutMs.'),

  // Errors of the app's databases, including home.
  'sql-failed': entry(500, false, 'A statement failed', 'Correct the statement named in the message.'),
  'row-locked': entry(
    503,
    true,
    'A required row is locked by another transaction',
    'Headrace retries automatically. If the row stays locked, terminate the other transaction.',
  ),
  'sql-busy': entry(503, true, 'The database is locked by another writer', 'Close the other program that writes to the file.'),
  'table-without-key': entry(
    500,
    false,
    'A table or a row has no primary key',
    'Add a primary key. Without a key, changes cannot be replayed after a crash.',
  ),
  'constraint-deferred': entry(500, false, 'A table has a deferred constraint', 'Declare the foreign key without INITIALLY DEFERRED.'),
  'statement-refused': entry(
    500,
    false,
    'The statement is not allowed inside a command',
    'Use the alternative that the message names. Run maintenance statements in perform.',
  ),
  'epoch-outdated': entry(503, true, 'A newer owner has taken over', 'Stop this node. The newer owner continues the work.'),
  'data-in-use': entry(503, true, "The app's files are in use", 'Stop the other node, or start this node with different files.'),
  'queue-differs': entry(
    500,
    false,
    'The app previously used a different queue',
    'Run the app with the previous queue until that queue is empty, then start it once with --queue none.',
  ),
  'schema-differs': entry(500, false, "A file's migration steps differ from the app's", 'Start the app version described in the message.'),
  'data-version': entry(500, false, 'A file was written by a newer version of Headrace', 'Install that version or a later one.'),
  'data-unreadable': entry(
    500,
    false,
    'A file or its directory cannot be read or written',
    'Correct its owner and permissions, or specify a different path.',
  ),
  'data-corrupt': entry(
    500,
    false,
    "One of the app's files is damaged",
    "Restore all of the app's files from the same backup. Nothing was changed.",
  ),
  'data-diverged': entry(
    500,
    false,
    "The app's files do not belong together",
    "Restore all of the app's files from the same backup. Nothing was changed.",
  ),
  'tables-vanished': entry(
    500,
    false,
    "Another program has dropped Headrace's tables from home",
    'Restore a backup, and keep schema tools away from the tables. To accept the loss, run headrace migrate --start-over.',
  ),
  'home-moved': entry(
    500,
    false,
    'The home in this file has moved to PostgreSQL, or its move was interrupted',
    'Name the PostgreSQL database as home, and run headrace migrate.',
  ),
  'disk-full': entry(503, true, 'The disk is full', 'Free disk space. The node then resumes accepting writes automatically.'),

  // Errors of database servers, and of transactions that span several databases.
  'tables-missing': entry(
    500,
    false,
    "Headrace's tables are missing",
    'Run headrace migrate with an account that is allowed to create tables.',
  ),
  'tables-outdated': entry(
    500,
    false,
    "Headrace's tables have a different version",
    'Run headrace migrate, which upgrades the tables in place.',
  ),
  'home-sealed': entry(500, false, 'Partitions have replaced this home', 'Start a version of the app that has partitions and partitionBy.'),
  'partitions-differ': entry(
    500,
    false,
    "The app's partitions differ from the stored ones",
    'Restore the setting that the message names, or change the count with headrace partitions set. Nothing was changed.',
  ),
  'resize-refused': entry(
    500,
    false,
    'The number of partitions cannot be changed now',
    'Do what the message says, and run headrace partitions set again. The app keeps its partitions.',
  ),
  'database-unfit': entry(500, false, 'A database is not set up for Headrace', 'Fix the problem described in the message, then restart.'),
  'database-claimed': entry(
    500,
    false,
    'The database belongs to another home',
    "Start the app with that home's files, or release the database: headrace migrate --release.",
  ),
  'sql-conflict': entry(
    503,
    true,
    'The database aborted the transaction because of a conflict',
    'Retry. Deadlocks and serialization failures are transient.',
  ),
  'prepare-unavailable': entry(
    500,
    false,
    'The database cannot prepare transactions',
    'On PostgreSQL, set max_prepared_transactions to 64 and restart the server.',
  ),
  'prepare-full': entry(
    503,
    true,
    'The database has reached its limit of prepared transactions',
    'Wait, or raise max_prepared_transactions.',
  ),
  'gid-taken': entry(500, false, "The transaction's name is already in use", 'Give every deployment and every node a unique name.'),
  'protocol-unavailable': entry(
    500,
    false,
    'No protocol can commit these databases together',
    'A transaction can include at most one database that cannot prepare. Leave out the other such databases, or use a saga.',
  ),
  'transaction-timeout': entry(
    504,
    true,
    'The transaction timed out',
    'The transaction was rolled back in every database. Make it shorter, or raise timeoutMs.',
  ),
  'transaction-unknown': entry(
    503,
    true,
    "The transaction's result is not known yet",
    'Recovery determines the result when the database is available again. See headrace tx ls.',
  ),
  'transaction-heuristic': entry(
    500,
    false,
    "A branch's result contradicts the transaction's decision",
    'Someone committed or rolled back the branch manually. Compare the databases, then run headrace tx resolve.',
  ),
  'transaction-aborted': entry(
    503,
    true,
    'Recovery rolled back the transaction before it was decided',
    'Retry. Raise graceMs if recovery often rolls back prepared transactions of running nodes.',
  ),
  'transaction-nested': entry(
    500,
    false,
    'A transaction was started inside another, or other work overlapped a savepoint',
    'Use the transaction that is already open. Await a savepoint before other savepoints and statements.',
  ),
  'decision-log-differs': entry(
    500,
    false,
    'The decision log is not the log that the transaction used',
    "Use the URL, path and prefix that the transaction's coordinator used. If that log is lost, resolve the transaction manually, and restart the coordinator.",
  ),
  'decision-log-full': entry(
    503,
    true,
    'Too many decided transactions are waiting for their databases',
    'Make the databases listed by headrace tx ls available again.',
  ),

  // Errors of sagas, TCC and three-phase commit, and of the services that they call.
  'saga-invalid': entry(500, false, "A saga's definition is not valid", 'Correct the definition as described in the message.'),
  'saga-id-invalid': entry(400, false, "The run's id is not valid", 'Use 1 to 128 visible ASCII characters.'),
  'saga-unknown': entry(
    404,
    false,
    'There is no such run',
    'Check the id. Either no run was started with it, or the run is past the retention period.',
  ),
  'saga-taken': entry(503, true, 'Another process has taken over the run', 'No action is needed. The run continues in the other process.'),
  'saga-failed': entry(
    500,
    false,
    'A step failed, and the run was undone or parked',
    "See the message and the run's headrace:saga events.",
  ),
  'saga-step-timeout': entry(504, true, 'A step timed out', "Limit how long the step waits, or raise the step's timeoutMs."),
  'saga-changed': entry(
    500,
    false,
    'The definition changed while the run was in progress',
    'Restore the step named in the message, then redrive the run.',
  ),
  'saga-journal-full': entry(500, false, 'A run has too many records', "Find out why the run's steps are repeated, or raise recordsMax."),
  'service-refused': entry(502, false, 'A service refused the call', 'Fix the problem described in the message.'),
  'service-failed': entry(503, true, 'A service failed', "See the service's log. The call is retried, up to a limit."),
  'service-answer': entry(502, false, "A service's response is not acceptable", 'Correct the service as described in the message.'),
  'service-forbidden': entry(
    500,
    false,
    'The address is not on the list of allowed services',
    'If the service should be called, add its origin to the allowed origins.',
  ),
  'call-invalid': entry(
    400,
    false,
    'The call does not identify its transaction and branch',
    'Send the headers headrace-gid, headrace-branch, headrace-operation and headrace-attempt.',
  ),
  'call-late': entry(409, false, 'The call arrived after the branch was cancelled', 'No action is needed. The branch stays cancelled.'),
  'call-early': entry(409, false, 'The call confirms a branch whose try step never ran', "Call the branch's try step first."),

  // Errors of the cache.
  'cache-key-invalid': entry(400, false, 'The cache key is not valid', 'Use a string of 1 to 512 bytes without unpaired surrogates.'),
  'cache-value-invalid': entry(500, false, 'The value cannot be cached', "Return plain data that the namespace's serializer can write."),
  'cache-load-timeout': entry(504, true, 'The cache load timed out', 'Make the load cheaper, or raise hardTimeoutMs.'),
  'cache-busy': entry(503, true, 'Too many cache loads are in progress', 'Retry later, or raise loadsMax.'),
  'cache-below-floor': entry(
    503,
    true,
    'The cache load returned an older version than required',
    'Read from the primary when the replica is behind the floor that the load function receives.',
  ),
  'cache-unavailable': entry(
    503,
    true,
    'The shared cache does not respond',
    'No action is needed. Headrace continues without the shared cache and resumes using it automatically.',
  ),
  'cache-namespace-taken': entry(
    500,
    false,
    'The cache namespace is in use with a different serializer',
    'Use another namespace, or use the same serializer in every app that shares the namespace.',
  ),
  'cache-closed': entry(503, true, 'The cache is closed', 'Do not use a cache after close().'),

  // Errors of engines, which are the servers that the drivers connect to.
  'engine-unavailable': entry(
    503,
    true,
    'An engine cannot be reached',
    'Start the engine, or correct its address. Headrace reconnects automatically.',
  ),
  'engine-timeout': entry(503, true, 'An engine did not respond in time', "Check the engine's load, or raise its timeoutMs."),
  'engine-refused': entry(
    500,
    false,
    'An engine refused the call',
    'Correct the password, the permissions or the setting named in the message.',
  ),
  'engine-failed': entry(500, false, 'An engine returned an error', 'Fix the problem described in the message.'),

  // Errors of locks.
  'lock-key-invalid': entry(
    400,
    false,
    'The lock key is not valid',
    'Use a string of 1 to 512 bytes without zero bytes or unpaired surrogates.',
  ),
  'lock-timeout': entry(503, true, 'The lock did not become free in time', 'Retry, or raise waitMs to wait longer.'),
  'lock-queue-full': entry(503, true, 'Too many callers are waiting for locks', 'Retry later, or raise waitersMax.'),
  'lock-reentered': entry(
    500,
    false,
    'The caller already holds the lock',
    'Pass the existing lease on instead of acquiring the lock again, or set the reentrant option.',
  ),
  'lock-limit-differs': entry(
    500,
    false,
    'The lock is in use with a different limit',
    'Use the same limit for a semaphore everywhere. Use a different key for a different lock.',
  ),
  'lock-closed': entry(503, true, 'The locks are closed', 'Do not use locks after close().'),
  'fenced': entry(
    503,
    true,
    'A newer holder of the lock has already written',
    'Stop writing under the old lease. Acquire the lock again and start over.',
  ),
  'lease-lost': entry(503, true, 'The lease was lost', 'Stop writing under this lease. Acquire the lock again and start over.'),

  // Errors of the message queue.
  'message-invalid': entry(
    400,
    false,
    'The message is not valid',
    'Correct the key, id, header or body as described in the error message.',
  ),
  'message-too-large': entry(413, false, 'The message is too large', 'Send a smaller message, or raise messageBytesMax.'),
  'message-evicted': entry(
    500,
    false,
    'A RabbitMQ policy removed the message from its queue',
    "Exempt Headrace's queues from that policy, then redrive the dead letter.",
  ),
  'message-malformed': entry(400, false, 'The message cannot be read', 'Inspect the message in the dead letters, and fix its sender.'),
  'topic-invalid': entry(
    500,
    false,
    'The definition of the topic or group is not valid',
    'Correct the name or number given in the error message.',
  ),
  'topic-unknown': entry(404, false, 'There is no such topic or group', 'Declare the topic with its groups first.'),
  'topic-differs': entry(
    500,
    false,
    'The topic already exists with a different definition',
    'Declare the topic as it was created, or use another name.',
  ),
  'queue-unsupported': entry(
    500,
    false,
    "The queue's engine does not support this operation",
    'Configure the queue as described in the error message, or use another engine.',
  ),
  'log-gap': entry(
    500,
    false,
    'Commands that were not yet read are missing from the log',
    'Investigate the gap described in the error message. To continue without the missing commands, start with the passGap value from that message.',
  ),
  'queue-closed': entry(503, true, 'The queue is closed', 'Do not use a queue after close().'),

  // Errors of the load balancers in front of the nodes.
  'balancer-missing': entry(500, false, 'The load balancer is not installed', 'Install the balancer as described in the message.'),
  'balancer-refused': entry(
    500,
    false,
    'The balancer refused the configuration',
    'Fix the problem described in the message. The balancer continues with its previous configuration.',
  ),
  'balancer-unreachable': entry(503, true, 'The balancer cannot be reached', 'Start the balancer, or correct the path of its socket.'),
  'balancer-taken': entry(
    503,
    true,
    'Another headrace balance process writes the same file',
    'Stop the other process, or specify a different file.',
  ),
  'nodes-unreachable': entry(503, true, 'No node returned the list of nodes', 'Start a node, or correct the addresses.'),
  'nodes-unusable': entry(
    500,
    false,
    'The balancer cannot use the listed nodes',
    'Change where the nodes listen, as described in the message.',
  ),

  // Errors of the HTTP client.
  'node-unreachable': entry(503, true, 'No node could be reached', 'Correct the URL given in the message, or start the node.'),
  'url-redirected': entry(502, false, "The app's URL redirects", 'Use the URL given in the message.'),
  'answer-unreadable': entry(
    502,
    true,
    'The response is not a Headrace response',
    'Use the URL of a Headrace app, including its route prefix.',
  ),

  // Errors in configuration, startup and administration.
  'option-unknown': entry(500, false, 'There is no such option', 'Use the name suggested in the message.'),
  'option-invalid': entry(500, false, 'An option has a value that is not valid', 'Correct the value as described in the message.'),
  'app-invalid': entry(500, false, "The app's definition is not valid", 'Correct the definition as described in the message.'),
  'app-failed': entry(500, false, 'The app cannot start', "See the message and the app's output before it."),
  'app-missing': entry(500, false, 'The file does not export an app', 'End the file with export default defineApp({ … }).'),
  'file-missing': entry(500, false, 'There is no such file', 'Correct the path.'),
  'file-failed': entry(500, false, 'The file cannot be loaded', 'Fix the problem described in the message.'),
  'app-not-started': entry(503, true, 'The app is not started', 'Await app.start() first.'),
  'listen-failed': entry(
    500,
    false,
    'The server cannot listen',
    'Specify another port or host, or stop the program that is using the port.',
  ),
  'admin-refused': entry(
    403,
    false,
    'The caller is not allowed to administer this node',
    "Send the admin token. If the node has no token, call from the node's machine and send the key named in the message.",
  ),
  'dead-letter-unknown': entry(404, false, 'There is no such dead letter', 'List the dead letters: headrace dlq ls.'),
  'follow-up-unknown': entry(404, false, 'There is no such follow-up', 'List the follow-ups: headrace scheduled ls.'),
  'follow-up-started': entry(409, false, 'The follow-up can no longer be cancelled', 'Wait for its outcome, and undo it with a command.'),
  'follow-up-not-failing': entry(
    409,
    false,
    'The follow-up has no failed call that waits for a retry',
    'Check its state: headrace scheduled show.',
  ),
  'follow-up-running': entry(409, true, 'A call of perform is running for the follow-up', 'Try again when the call has ended.'),
  'link-broken': entry(
    500,
    true,
    'The link to the owner carried invalid data',
    'Make sure that only Headrace connects to the link, and that both sides run the same version.',
  ),
  'internal': entry(500, false, 'Headrace has an internal error', "Please report this bug, and include the node's log."),
} satisfies Record<string, ErrorEntry>)

export type ErrorCode = keyof typeof errorTable
