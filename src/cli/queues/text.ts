/** Texts on a terminal: keys, ids and bodies come from whoever publishes. */
import { withoutPasswords } from '../action.ts'
import type { QueueFlags } from './engine.ts'

/** Characters that move the cursor, change colours, or turn the direction of writing; and line breaks. */
const unseen = /[\p{Cc}\p{Cf}\p{Cs}\p{Co}\p{Zl}\p{Zp}]/gu

/** A text on one line that cannot do anything to the terminal: what is not seen is written as its code. At most `max` characters. */
export function shown(text: string, max: number): string {
  // Cut first: a body may have megabytes.
  const start = text.slice(0, max * 2)
  const line = start.replace(unseen, (character) =>
    character === '\n' ? '\\n' : `\\u${character.codePointAt(0)?.toString(16).padStart(4, '0')}`,
  )
  const characters = [...line]
  return characters.length > max || start.length < text.length ? `${characters.slice(0, Math.max(0, max - 1)).join('')}…` : line
}

/** A command that works as it is shown: on the same queues, for the same group. Only a password is left out. */
export function command({ url = '', schema }: QueueFlags, group: string, words: string): string {
  const place = url === process.env['HEADRACE_QUEUE_URL'] ? '' : ` --url ${quoted(withoutPasswords(url, '…'))}`
  return `headrace queue ${words} --group ${group}${place}${schema === undefined ? '' : ` --schema ${schema}`}`
}

const quoted = (word: string): string => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)
