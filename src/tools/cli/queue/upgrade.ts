/** Implements `headrace queue upgrade`, which replaces RabbitMQ queues that an earlier release created. */
import { defaultGroup } from '../../../components/queue/contract.ts'
import { pluralize } from '../../../std/text/format.ts'
import { confirmAction } from '../shell/confirm.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import type { Terminal } from '../shell/terminal.ts'
import { type QueueFlags, withQueues } from './open-topics.ts'

export interface UpgradeFlags extends QueueFlags {
  readonly group?: readonly string[]
  readonly yes?: boolean
}

export function upgrade(terminal: Terminal, flags: UpgradeFlags, topic: string): Promise<number> {
  const { group: groups = [defaultGroup], yes } = flags
  return withQueues(flags, async (engine) => {
    if (engine.upgrade === undefined)
      throw new CliError(
        exitCodes.failed,
        'queue-unsupported',
        'Only RabbitMQ needs this step.',
        'This queue is upgraded when your program opens it.',
      )
    const action = `Replace the queues of ${topic} (publishers must be stopped, and no policy may limit the queues)`
    if (!(await confirmAction(terminal, { action, yes }))) return exitCodes.failed
    const { queues, messages } = await engine.upgrade(topic, groups)
    terminal.printJson({ topic, groups, queues, messages })
    const topicLabel = `${topic} for ${groups.join(', ')}`
    terminal.print(
      queues === 0
        ? `The queues of ${topicLabel} are up to date.`
        : `Replaced ${pluralize(queues, 'queue')} of ${topicLabel}, and moved ${pluralize(messages, 'message')}.`,
    )
    return exitCodes.ok
  })
}
