/**
 * Defines `headrace queue`, whose subcommands inspect and change message queues: their depth, their waiting messages
 * and their dead letters.
 */
import { type Command, Option } from 'commander'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodesHelp } from '../shell/exit-codes.ts'
import { sharedPartitions } from '../../../components/queue/contract.ts'
import { parseDuration, integerParser } from '../shell/flags.ts'
import { collectValues } from '../shell/database-arguments.ts'
import type { CancelFlags, ChangeFlags, DelayFlags, PurgeFlags, RedriveFlags } from './mutating-actions.ts'
import type { ListFlags } from './list.ts'
import type { PeekFlags } from './peek.ts'
import type { PublishFlags, StatusFlags } from './publish.ts'
import type { UpgradeFlags } from './upgrade.ts'

const help = `
--url is the location of the queues: postgres://…, amqp://… (or amqps://), or
the path of a SQLite file. Inspecting a queue does not change it.

RabbitMQ does not list topics, so specify the topic, and its groups unless they
are 'default'. On RabbitMQ, only the consuming process can see positions and
epochs.

Other users of the machine can see a password on the command line. To hide it,
put the URL in the environment variable HEADRACE_QUEUE_URL.

Examples:
  headrace queue ls --url postgres://db/shop
  headrace queue ls orders --url amqp://127.0.0.1/shop --group billing
  headrace queue peek orders --group billing --limit 3
  headrace queue peek orders --group billing --dead
  headrace queue redrive orders --group billing --all     after a fix
  headrace queue purge orders --group billing
  headrace queue publish orders '{"sku":"a"}' --priority high --wait 1m
`

const publishHelp = `
A message without a key goes to any free consumer. Among such messages, those
with --priority high are delivered first and those with --priority low last.
With --wait, the handler's progress goes to stderr and the result to stdout.

With --wait, exits with code 1 if the message is not done or is a dead letter.

Examples:
  headrace queue publish orders '{"sku":"a"}' --key a --id order-1
  headrace queue publish mails '{"to":"ann"}' --priority high \\
    --wait 30s --json | jq .result
${exitCodesHelp}`

const statusHelp = `
A message has a status only if it was published with track or with --wait. The
status has the progress that the group's handler reported, and the result.

Exits with code 1 if the message is not done or is a dead letter.
${exitCodesHelp}`

const listHelp = `
  depth     unacknowledged messages; delayed messages are shown separately
  dead      dead letters
  oldest    age of the oldest unacknowledged message
  in/s      messages that got a position in the queue, per second
  out/s     messages acknowledged per second
  growth/s  RabbitMQ: change in the number of waiting messages, per second
  consumed  partitions that have a consumer, out of all partitions

RabbitMQ does not count messages that it has delivered to a consumer, and does
not report ages. On RabbitMQ, messages in a topic's intake count as delayed.

Examples:
  headrace queue ls --url ./queue.sqlite --partitions
  headrace queue ls --interval 0 --json | jq 'select(.dead > 0)'
${exitCodesHelp}`

const peekHelp = `
Without --partition, shows the first messages of all partitions, oldest first.

RabbitMQ cannot show waiting messages without consuming them, so peek prints
their number and exits with code 1. On RabbitMQ, --dead and --delayed hold the
messages briefly, and --delayed misses messages that collect in the intake while
no consumer is running.

Examples:
  headrace queue peek orders --json | jq -r .body
  headrace queue peek orders --dead --json | jq -r .letter
${exitCodesHelp}`

const pauseHelp = `
A pause survives restarts of consumers and engines. RabbitMQ cannot store a
pause.
${exitCodesHelp}`

const cancelHelp = `
Messages that a consumer already holds are not cancelled. On RabbitMQ, only
delayed messages can be cancelled.

Exits with code 1 if a specified message is not found.
${exitCodesHelp}`

const purgeHelp = `
Acknowledges all of the group's waiting messages, regardless of which consumer
handles them. Delayed messages and dead letters are kept. With --dead, drops the
dead letters instead: all of them, or those that you specify with --id.
On RabbitMQ, messages already delivered to a consumer are not purged.

Examples:
  headrace queue purge orders --group billing
  headrace queue purge orders --dead --id 17 --yes
${exitCodesHelp}`

const redriveHelp = `
Puts dead letters back at the end of their queue, for their group only, in the
order in which they were first published. Later messages with the same key were
not held back in the meantime. One run redrives at most 100000 dead letters, or
10000 on RabbitMQ.

Exits with code 1 if a specified id is not a dead letter.

Examples:
  headrace queue redrive orders --id 17 --id 18
  headrace queue redrive orders --group billing --all --json
${exitCodesHelp}`

const upgradeHelp = `
A RabbitMQ policy with max-length or delivery-limit deletes messages from queues
that earlier releases created. This command moves the messages, in order, to
safe queues with the same names. Afterwards, earlier releases cannot declare the
topic.

  1. Exempt headrace:* from such policies. They also delete messages that a
     consumer or an interrupted upgrade requeues.
  2. Stop all consumers and publishers of the topic, including other programs.
     A message that is published during the upgrade may be lost.
  3. Run the upgrade. If it is interrupted, run it again.

Example:
  headrace queue upgrade orders --group billing --group mail
${exitCodesHelp}`

export function addQueue(program: Command): void {
  const group = program
    .command('queue')
    .description('message queues: list, peek, publish, status, pause, resume, cancel, delay, purge, redrive, upgrade')
    .addHelpText('after', help + exitCodesHelp)

  addEngineOptions(group.command('ls').description('show queue depths and message rates').argument('[topic]', 'show only this topic'))
    .option('--group <name>', 'show only this group; may be repeated (default: all groups)', collectValues)
    .option('--partitions', 'print a row for each partition')
    .addOption(
      new Option('--interval <time>', 'time between the two samples that rates are computed from; 0 takes one sample')
        .argParser(parseDuration)
        .default(1_000, '1s'),
    )
    .option('--watch', 'refresh until interrupted')
    .addHelpText('after', listHelp)
    .action(
      wrapAction<ListFlags>(async ({ terminal, options, args: [topic] }) => (await import('./list.ts')).list(terminal, options, topic)),
    )

  addGroupOptions(group.command('peek').description('show the next messages or the dead letters without consuming them'))
    .option('--partition <name>', 'show only this partition, as named by ls --partitions')
    .option('--limit <n>', 'maximum number of messages to show', integerParser(1, 1_000), 10)
    .option('--dead', 'show dead letters, in the order in which they failed')
    .option('--delayed', 'show delayed messages and when they are due')
    .option('--after <letter>', 'with --dead: start after this dead letter')
    .addHelpText('after', peekHelp)
    .action(
      wrapAction<PeekFlags>(async ({ terminal, options, args: [topic = ''] }) =>
        (await import('./peek.ts')).peek(terminal, options, topic),
      ),
    )

  addGroupOptions(group.command('publish').description('publish a message'))
    .argument('<message>', 'the message body, as JSON')
    .option('--id <id>', "the message's permanent id; use the same id when you resend the message")
    .option('--key <key>', 'the ordering key; messages with the same key are handled in order')
    .addOption(new Option('--priority <priority>', 'delivery priority of a message without a key').choices(Object.keys(sharedPartitions)))
    .addOption(new Option('--delay <time>', 'deliver the message only after this delay').argParser(parseDuration))
    .addOption(new Option('--wait <time>', 'wait at most this long for the message to be handled').argParser(parseDuration))
    .addHelpText('after', publishHelp)
    .action(
      wrapAction<PublishFlags>(async ({ terminal, options, args: [topic = '', message = ''] }) =>
        (await import('./publish.ts')).publish(terminal, options, topic, message),
      ),
    )

  addGroupOptions(group.command('status').description('show the status of a tracked message'))
    .requiredOption('--id <id>', 'the message id')
    .addOption(new Option('--wait <time>', 'wait at most this long for the message to be handled').argParser(parseDuration))
    .addHelpText('after', statusHelp)
    .action(
      wrapAction<StatusFlags>(async ({ terminal, options, args: [topic = ''] }) =>
        (await import('./publish.ts')).status(terminal, options, topic),
      ),
    )

  for (const action of ['pause', 'resume'] as const) {
    const description =
      action === 'pause' ? 'stop all consumers of a group from receiving messages' : 'let the consumers of a paused group continue'
    addGroupOptions(group.command(action).description(description))
      .addHelpText('after', pauseHelp)
      .action(
        wrapAction<ChangeFlags>(async ({ terminal, options, args: [topic = ''] }) =>
          (await import('./mutating-actions.ts')).setPaused(terminal, options, topic, action === 'pause'),
        ),
      )
  }

  addGroupOptions(group.command('cancel').description('discard waiting or delayed messages, for every group'))
    .requiredOption('--id <id>', 'the message id, as shown by peek; may be repeated', collectValues)
    .addHelpText('after', cancelHelp)
    .action(
      wrapAction<CancelFlags>(async ({ terminal, options, args: [topic = ''] }) =>
        (await import('./mutating-actions.ts')).cancel(terminal, options, topic),
      ),
    )

  addGroupOptions(group.command('delay').description('change when a delayed message is due, for every group'))
    .requiredOption('--id <id>', 'the message id, as shown by peek --delayed')
    .addOption(new Option('--for <time>', 'the new delay, counted from now').argParser(parseDuration).makeOptionMandatory())
    .addHelpText('after', exitCodesHelp)
    .action(
      wrapAction<DelayFlags>(async ({ terminal, options, args: [topic = ''] }) =>
        (await import('./mutating-actions.ts')).delay(terminal, options, topic),
      ),
    )

  addGroupOptions(group.command('purge').description("discard all of a group's waiting messages, or its dead letters"))
    .option('--dead', 'drop the dead letters and keep the waiting messages')
    .option('--id <letter>', 'with --dead: drop only this dead letter, as shown by peek --dead; may be repeated', collectValues)
    .option('--yes', 'skip the confirmation prompt')
    .addHelpText('after', purgeHelp)
    .action(
      wrapAction<PurgeFlags>(async ({ terminal, options, args: [topic = ''] }) =>
        (await import('./mutating-actions.ts')).purge(terminal, options, topic),
      ),
    )

  addGroupOptions(group.command('redrive').description('queue dead letters again, in order'))
    .option('--id <letter>', 'redrive this dead letter, as shown by peek --dead; may be repeated', collectValues)
    .option('--all', "redrive all of the group's dead letters")
    .addHelpText('after', redriveHelp)
    .action(
      wrapAction<RedriveFlags>(async ({ terminal, options, args: [topic = ''] }) =>
        (await import('./mutating-actions.ts')).redrive(terminal, options, topic),
      ),
    )

  addEngineOptions(
    group
      .command('upgrade')
      .description('RabbitMQ: replace queues that an earlier release created')
      .argument('<topic>', "the topic's name, as declared"),
  )
    .option('--group <name>', "the group to upgrade; may be repeated (default: 'default')", collectValues)
    .option('--yes', 'skip the confirmation prompt')
    .addHelpText('after', upgradeHelp)
    .action(
      wrapAction<UpgradeFlags>(async ({ terminal, options, args: [topic = ''] }) =>
        (await import('./upgrade.ts')).upgrade(terminal, options, topic),
      ),
    )
}

function addEngineOptions(command: Command): Command {
  return command
    .addOption(new Option('--url <place>', 'location of the queues: postgres://…, amqp://…, or a SQLite file').env('HEADRACE_QUEUE_URL'))
    .option('--schema <name>', 'postgres: the schema of the tables, if your program sets the schema option')
    .option('--json', 'print JSON to stdout, one object per line')
}

const addGroupOptions = (command: Command): Command =>
  addEngineOptions(command.argument('<topic>', "the topic's name, as shown by ls")).option(
    '--group <name>',
    "the consumer group (default: the topic's only group, or 'default')",
  )
