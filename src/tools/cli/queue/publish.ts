/** Implements `headrace queue publish` and `headrace queue status`. */
import { type Priority, type QueueTopic, topicFull } from '../../../components/queue/contract.ts'
import { newMessage, withJobIdentity } from '../../../components/queue/message.ts'
import { queueLimitTable } from '../../../components/queue/options.ts'
import { statusOf } from '../../../components/queue/status/status.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { parseJson } from '../../../std/json/parse-json.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { truncateText, type Terminal } from '../shell/terminal.ts'
import { openGroup, type QueueFlags, withQueues } from './open-topics.ts'

export interface PublishFlags extends QueueFlags {
  readonly group?: string
  readonly id?: string
  readonly key?: string
  readonly priority?: Priority
  /** The delivery delay in milliseconds. `wait`, the time to wait for the message to finish, is in milliseconds too. */
  readonly delay?: number
  readonly wait?: number
}

export interface StatusFlags extends QueueFlags {
  readonly group?: string
  readonly id: string
  readonly wait?: number
}

const valueCharacters = 200

export function publish(terminal: Terminal, flags: PublishFlags, name: string, body: string): Promise<number> {
  return withQueues(flags, async (engine) => {
    const { topic, group } = await openGroup(engine, name, flags.group)
    const { id, key, priority, delay, wait } = flags
    const definedOptions = Object.entries({ id, key, priority, delay }).filter(([, value]) => value !== undefined)
    const options = { ...Object.fromEntries(definedOptions), track: wait !== undefined }
    const message = withUsageErrors(() => newMessage(parseBody(body), options, topic, queueLimitTable.messageBytesMax.default, Date.now()))
    const [result] = await topic.append([withJobIdentity(message, topic)])
    if (result === 'full') throw topicFull(name)
    if (wait !== undefined) return reportStatus(terminal, topic, group, message.id, wait)
    terminal.printJson({ topic: name, id: message.id, duplicate: result === 'duplicate' })
    terminal.print(result === 'duplicate' ? `${message.id} is already queued in ${name}.` : `Published ${message.id} to ${name}.`)
    return exitCodes.ok
  })
}

export function status(terminal: Terminal, flags: StatusFlags, name: string): Promise<number> {
  return withQueues(flags, async (engine) => {
    const { topic, group } = await openGroup(engine, name, flags.group)
    return reportStatus(terminal, topic, group, flags.id, flags.wait ?? 0)
  })
}

async function reportStatus(terminal: Terminal, topic: QueueTopic, group: string, id: string, waitMs: number): Promise<number> {
  const formatValue = (value: unknown): string => truncateText(JSON.stringify(value), valueCharacters)
  const { state, progress, result, reason } = await statusOf(topic, group, id, {
    waitMs,
    onProgress: (value) => terminal.note(`${id}: ${formatValue(value)}`),
  })
  terminal.printJson({ topic: topic.name, group, id, state, progress, result, reason })
  const stateMessages = {
    done: formatValue(result),
    open: `${id} is queued or being handled.`,
    dead: `${id} is a dead letter: ${truncateText(reason?.message ?? '', valueCharacters)}`,
    cancelled: `${id} was cancelled or purged.`,
    unknown: `${id} has no status: it was not published with track or --wait, or its status has expired.`,
  }
  terminal.print(stateMessages[state])
  return state === 'done' ? exitCodes.ok : exitCodes.failed
}

function parseBody(body: string): unknown {
  try {
    return parseJson(body, 'The message')
  } catch (error) {
    throw new HeadraceError('message-invalid', errorMessage(error))
  }
}

/** Calls `make`, and reports an invalid message as a usage error, because the message comes from the command line. */
function withUsageErrors<T>(make: () => T): T {
  try {
    return make()
  } catch (error) {
    throw HeadraceError.is(error) ? new CliError(exitCodes.usage, error.code, error.message) : error
  }
}
