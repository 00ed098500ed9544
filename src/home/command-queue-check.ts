/** Checks that an app still reads its commands from the queue that is recorded in home. */
import { HeadraceError } from '../std/errors/errors.ts'
import type { HomeOptions } from './contract.ts'

/**
 * Throws 'queue-differs' if the app has switched queues, because accepted commands may still be waiting in the previous
 * queue. The user can choose to leave these commands behind with `queue.leave`. `home` names home in the message.
 */
export function refuseOtherQueue(home: string, before: string | null, queue: HomeOptions['queue']): void {
  if (queue === null) return
  const { name, leave } = queue
  if (before === null || before === name || (name === null && leave)) return
  throw new HeadraceError(
    'queue-differs',
    `The app of ${home} took its commands from ${before}, where accepted commands may still be waiting${name === null ? '' : `. The app is now configured with ${name}`}. Run the app with the previous queue until that queue is empty, then start the app once with the queue 'none' (--queue none).`,
    { details: { before, asked: name } },
  )
}
