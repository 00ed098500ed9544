/** `headrace queue`: how deep message queues are, what waits and what died, and changing that. */
import { type Command, Option } from 'commander'
import { act } from '../action.ts'
import { exitCodesHelp } from '../exit.ts'
import { sharedPartitions } from '../../queue/contract.ts'
import { lengthOfTime, wholeNumber } from '../flags.ts'
import { gathered } from '../participants.ts'
import type { CancelFlags, ChangeFlags, DelayFlags, PurgeFlags, RedriveFlags } from '../queues/change.ts'
import type { ListFlags } from '../queues/list.ts'
import type { PeekFlags } from '../queues/peek.ts'
import type { PublishFlags, StatusFlags } from '../queues/publish.ts'
import type { UpgradeFlags } from '../queues/upgrade.ts'

const help = `
Where the queues are: postgres://…, amqp://… (or amqps://), or the path of a SQLite
file. Looking changes nothing there.

RabbitMQ lists no topics, and shows positions and epochs to nobody but the
process that consumes: name the topic, and its groups unless they are 'default'.

A password on a command line can be seen by others on the machine; one in the
environment variable HEADRACE_QUEUE_URL cannot.

Examples:
  headrace queue ls --url postgres://db/shop
  headrace queue ls orders --url amqp://127.0.0.1/shop --group billing
  headrace queue peek orders --group billing --limit 3
  headrace queue peek orders --group billing --dead
  headrace queue redrive orders --group billing --all     after you have corrected the handler
  headrace queue purge orders --group billing
  headrace queue publish orders '{"sku":"a"}' --priority high --wait 1m
`

const publishHelp = `
A message without a key goes to whoever is free: those with --priority high before
the others, those with low after them. With --wait the progress that its handler
reports is on standard error, and the end of it on standard output.

Exit code 1 when it is waited for and not done, or a dead letter.

Examples:
  headrace queue publish orders '{"sku":"a"}' --key a --id order-1
  headrace queue publish mails '{"to":"ann"}' --priority high --wait 30s --json | jq .result
${exitCodesHelp}`

const statusHelp = `
Messages have a status that were published with track, or with --wait. It tells what
the handler of the group has reported, and what came of it.

Exit code 1 when the message is not done, or a dead letter.
${exitCodesHelp}`

const listHelp = `
  depth     messages that are not acknowledged; delayed ones stand beside it
  dead      dead letters
  oldest    age of the oldest message that is not acknowledged
  in/s      messages that took their place in the order, a second
  out/s     messages that were acknowledged, a second
  growth/s  RabbitMQ: what waits now and did not before, a second
  consumed  partitions that a consumer has, of all

RabbitMQ counts what it has delivered to a consumer as gone, and tells no ages.
Messages in the intake of a topic count as delayed there.

Examples:
  headrace queue ls --url ./queue.sqlite --partitions
  headrace queue ls --interval 0 --json | jq 'select(.dead > 0)'
${exitCodesHelp}`

const peekHelp = `
Without --partition it shows the first of all partitions together, oldest first.
RabbitMQ cannot show waiting messages without taking them: there it tells how many
wait, with exit code 1. --dead and --delayed hold their messages for a moment;
--delayed misses those that gather in the intake while no consumer runs.

Examples:
  headrace queue peek orders --json | jq -r .body
  headrace queue peek orders --dead --json | jq -r .letter
${exitCodesHelp}`

const pauseHelp = `
It outlives restarts of consumers and engines. RabbitMQ keeps no pauses.
${exitCodesHelp}`

const cancelHelp = `
What a consumer has stays with it. On RabbitMQ only delayed messages are found.

Exit code 1 when one that was named is not there.
${exitCodesHelp}`

const purgeHelp = `
Acknowledges all that waits for the group, whoever consumes it. Delayed messages
and dead letters stay; --dead drops the dead letters instead, or those named.
On RabbitMQ, what was delivered to a consumer stays with it.

Examples:
  headrace queue purge orders --group billing
  headrace queue purge orders --dead --id 17 --yes
${exitCodesHelp}`

const redriveHelp = `
Puts dead letters back at the end of their queue, for their group alone, in the
order in which they were published first. What came after them on their key has
gone on meanwhile. At most 100000 at a time, on RabbitMQ 10000.

Exit code 1 when one that was named is none.

Examples:
  headrace queue redrive orders --id 17 --id 18
  headrace queue redrive orders --group billing --all --json
${exitCodesHelp}`

const upgradeHelp = `
A policy with max-length or delivery-limit deletes messages from the queues that
earlier releases made. This moves the messages, in order, to safe queues of the
same names. Earlier releases cannot declare the topic afterwards.

First exempt headrace:* from such policies: they also delete what a consumer or
an interrupted upgrade gives back. Then stop all consumers and publishers of the
topic, other programs too: a message that is published meanwhile may be lost.
If the upgrade is interrupted, run it again.

Example:
  headrace queue upgrade orders --group billing --group mail
${exitCodesHelp}`

export function addQueue(program: Command): void {
  const group = program
    .command('queue')
    .description('message queues: list, peek, publish, status, pause, resume, cancel, delay, purge, redrive, upgrade')
    .addHelpText('after', help + exitCodesHelp)

  placed(group.command('ls').description('how deep queues are, and how fast messages come and go').argument('[topic]', 'only this one'))
    .option('--group <name>', 'only this group; may be given again (all)', gathered)
    .option('--partitions', 'a row for each partition')
    .addOption(
      new Option('--interval <time>', 'between the two looks that tell rates; 0 looks once').argParser(lengthOfTime).default(1_000, '1s'),
    )
    .option('--ages', 'has no effect: RabbitMQ tells no age without delivering the message')
    .option('--watch', 'look again and again, until it is interrupted')
    .addHelpText('after', listHelp)
    .action(
      act<ListFlags>(async ({ terminal, options, words: [topic] }) => (await import('../queues/list.ts')).list(terminal, options, topic)),
    )

  ofGroup(group.command('peek').description('show what comes next, or what died; nothing is taken'))
    .option('--partition <name>', 'only this one, as ls --partitions shows it')
    .option('--limit <n>', 'at most this many', wholeNumber(1, 1_000), 10)
    .option('--dead', 'show dead letters, in the order in which they died')
    .option('--delayed', 'show what is delayed, and when it is due')
    .option('--after <letter>', 'with --dead: those after this one')
    .addHelpText('after', peekHelp)
    .action(
      act<PeekFlags>(async ({ terminal, options, words: [topic = ''] }) =>
        (await import('../queues/peek.ts')).peek(terminal, options, topic),
      ),
    )

  ofGroup(group.command('publish').description('publish a message'))
    .argument('<message>', 'JSON')
    .option('--id <id>', 'names it for good: the same message again has the same id')
    .option('--key <key>', 'messages with one key are handled in order')
    .addOption(new Option('--priority <priority>', 'without a key: what comes first').choices(Object.keys(sharedPartitions)))
    .addOption(new Option('--delay <time>', 'nobody gets it before').argParser(lengthOfTime))
    .addOption(new Option('--wait <time>', 'wait for its end, at most so long').argParser(lengthOfTime))
    .addHelpText('after', publishHelp)
    .action(
      act<PublishFlags>(async ({ terminal, options, words: [topic = '', message = ''] }) =>
        (await import('../queues/publish.ts')).publish(terminal, options, topic, message),
      ),
    )

  ofGroup(group.command('status').description('show how a message stands that is tracked'))
    .requiredOption('--id <id>', 'this message')
    .addOption(new Option('--wait <time>', 'wait for its end, at most so long').argParser(lengthOfTime))
    .addHelpText('after', statusHelp)
    .action(
      act<StatusFlags>(async ({ terminal, options, words: [topic = ''] }) =>
        (await import('../queues/publish.ts')).status(terminal, options, topic),
      ),
    )

  for (const verb of ['pause', 'resume'] as const) {
    const description = verb === 'pause' ? 'stop every consumer of a group from taking messages' : 'let them go on'
    ofGroup(group.command(verb).description(description))
      .addHelpText('after', pauseHelp)
      .action(
        act<ChangeFlags>(async ({ terminal, options, words: [topic = ''] }) =>
          (await import('../queues/change.ts')).setPaused(terminal, options, topic, verb === 'pause'),
        ),
      )
  }

  ofGroup(group.command('cancel').description('give up messages that wait or are delayed, for every group'))
    .requiredOption('--id <id>', 'this message, as peek shows it; may be given again', gathered)
    .addHelpText('after', cancelHelp)
    .action(
      act<CancelFlags>(async ({ terminal, options, words: [topic = ''] }) =>
        (await import('../queues/change.ts')).cancel(terminal, options, topic),
      ),
    )

  ofGroup(group.command('delay').description('let a delayed message be due at another time, for every group'))
    .requiredOption('--id <id>', 'this message, as peek --delayed shows it')
    .addOption(new Option('--for <time>', 'from now').argParser(lengthOfTime).makeOptionMandatory())
    .addHelpText('after', exitCodesHelp)
    .action(
      act<DelayFlags>(async ({ terminal, options, words: [topic = ''] }) =>
        (await import('../queues/change.ts')).delay(terminal, options, topic),
      ),
    )

  ofGroup(group.command('purge').description('give up all messages that wait for a group, or its dead letters'))
    .option('--dead', 'drop dead letters, and leave what waits')
    .option('--id <letter>', 'with --dead: only this one, as peek --dead shows it; may be given again', gathered)
    .option('--yes', 'do it without being asked')
    .addHelpText('after', purgeHelp)
    .action(
      act<PurgeFlags>(async ({ terminal, options, words: [topic = ''] }) =>
        (await import('../queues/change.ts')).purge(terminal, options, topic),
      ),
    )

  ofGroup(group.command('redrive').description('queue dead letters again, in order'))
    .option('--id <letter>', 'this one, as peek --dead shows it; may be given again', gathered)
    .option('--all', 'all of the group')
    .addHelpText('after', redriveHelp)
    .action(
      act<RedriveFlags>(async ({ terminal, options, words: [topic = ''] }) =>
        (await import('../queues/change.ts')).redrive(terminal, options, topic),
      ),
    )

  placed(
    group.command('upgrade').description('RabbitMQ: replace the queues of an earlier release').argument('<topic>', 'as it was declared'),
  )
    .option('--group <name>', "this group; may be given again ('default')", gathered)
    .option('--yes', 'do it without being asked')
    .addHelpText('after', upgradeHelp)
    .action(
      act<UpgradeFlags>(async ({ terminal, options, words: [topic = ''] }) =>
        (await import('../queues/upgrade.ts')).upgrade(terminal, options, topic),
      ),
    )
}

function placed(command: Command): Command {
  return command
    .addOption(new Option('--url <place>', 'where the queues are: postgres://…, amqp://…, or a SQLite file').env('HEADRACE_QUEUE_URL'))
    .option('--schema <name>', 'postgres: the schema of its tables, if the program names it by the option schema')
    .option('--json', 'JSON on standard output, one line each')
}

const ofGroup = (command: Command): Command =>
  placed(command.argument('<topic>', 'as ls shows it')).option('--group <name>', "the group (the only one, or 'default')")
