/** The queue that an app takes its commands from, as home remembers it. */
import { HeadraceError } from '../std/errors/errors.ts'
import type { HomeOptions } from './contract.ts'

/** Accepted commands may wait in the queue that was used before: another one is refused, unless the user leaves them. `home` says where home is. */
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
