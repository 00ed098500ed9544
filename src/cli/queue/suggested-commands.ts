/** The commands that `headrace queue` proposes. */
import { shownUrl } from '../../connections/url.ts'
import { shellWord } from '../../std/text/shell-quoting.ts'
import type { QueueFlags } from './open.ts'

/** A command that works as it is shown: on the same queues, for the same group. Only a password is left out. */
export function command({ url = '', schema }: QueueFlags, group: string, words: readonly string[]): string {
  const place = url === process.env['HEADRACE_QUEUE_URL'] ? '' : ` --url ${shellWord(shownUrl(url, '…'))}`
  return `headrace queue ${words.map(shellWord).join(' ')} --group ${shellWord(group)}${place}${schema === undefined ? '' : ` --schema ${shellWord(schema)}`}`
}
