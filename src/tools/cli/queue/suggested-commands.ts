/** Builds the command lines that `headrace queue` suggests to the user. */
import { redactUrl } from '../../../connections/url.ts'
import { shellWord } from '../../../std/text/shell-quoting.ts'
import type { QueueFlags } from './open-topics.ts'

/** The line targets the same queues and consumer group, and runs as shown, except that a password in the URL is omitted. */
export function suggestCommand({ url = '', schema }: QueueFlags, group: string, args: readonly string[]): string {
  const urlFlag = url === process.env['HEADRACE_QUEUE_URL'] ? '' : ` --url ${shellWord(redactUrl(url, '…'))}`
  return `headrace queue ${args.map(shellWord).join(' ')} --group ${shellWord(group)}${urlFlag}${schema === undefined ? '' : ` --schema ${shellWord(schema)}`}`
}
