/** What the errors of dead letters have in common: a message without its ids and numbers. */

type DeadLetterFields = Readonly<Record<'message' | 'key' | 'id', string>>

const quoted = /"[^"\n]*"|'[^'\n]*'|`[^`\n]*`/g
const word = /[\p{L}\p{N}_-]+/gu
/** Marks that are parts of one value: 12.50, 10.0.0.5:5432, a time. */
const compoundValue = /#(?:[.,:/+]#)+/g

/**
 * The message with '#' for each word that has a digit, and for the letter's own id and key.
 * An id or key that is a plain word counts only in quotes: the key may be 'a', or 'stock'.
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
