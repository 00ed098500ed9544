/**
 * Reduces the error message of a dead letter to a pattern without ids and numbers, so that dead letters with the same
 * cause can be grouped.
 */

type DeadLetterFields = Readonly<Record<'message' | 'key' | 'id', string>>

const quoted = /"[^"\n]*"|'[^'\n]*'|`[^`\n]*`/g
const word = /[\p{L}\p{N}_-]+/gu
/** Matches the masked numbers of a single value, such as 12.50, 10.0.0.5:5432 or a time of day. */
const compoundValue = /#(?:[.,:/+]#)+/g

/**
 * Returns the message with '#' in place of each word that contains a digit, and in place of the dead letter's own id
 * and key. An id or key that is an ordinary word is replaced only where it is quoted, because a key such as 'a' or
 * 'stock' may also occur in normal text.
 */
export function errorPattern({ message, key, id }: DeadLetterFields): string {
  const ownNames = [id, key].filter((name) => name !== '').sort((a, b) => b.length - a.length)
  const unquoted = message.replace(quoted, (text) => (ownNames.includes(text.slice(1, -1)) ? `${text[0]}#${text[0]}` : text))
  return ownNames
    .filter((name) => /\p{L}/u.test(name) && !/^\p{L}\p{Ll}*$/u.test(name))
    .reduce(maskWord, unquoted)
    .replace(word, (text) => (/\p{N}/u.test(text) ? '#' : text))
    .replace(compoundValue, '#')
}

function maskWord(message: string, name: string): string {
  const isWordCharacter = (character = ''): boolean => /[\p{L}\p{N}_-]/u.test(character)
  return message.replaceAll(name, (text, at: number) =>
    isWordCharacter(message[at - 1]) || isWordCharacter(message[at + text.length]) ? text : '#',
  )
}
