/** The commands that `headrace queue` proposes. */
import { redactUrl } from '../../connections/url.ts'
import { shellWord } from '../../std/text/shell-quoting.ts'
import type { QueueFlags } from './open.ts'

/** A command that works as it is shown: on the same queues, for the same group. Only a password is left out. */
export function suggestCommand({ url = '', schema }: QueueFlags, group: string, args: readonly string[]): string {
  const urlFlag = url === process.env['HEADRACE_QUEUE_URL'] ? '' : ` --url ${shellWord(redactUrl(url, '…'))}`
  return `headrace queue ${args.map(shellWord).join(' ')} --group ${shellWord(group)}${urlFlag}${schema === undefined ? '' : ` --schema ${shellWord(schema)}`}`
}
