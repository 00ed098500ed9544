/** Text for a terminal of 80 columns. */
const columns = 80

/** Breaks between words; lines after the first begin with `indent` spaces. */
export function wrapped(text: string, indent = 0): string {
  const lines: string[] = []
  let line = ''
  for (const word of text.split(' ')) {
    if (line !== '' && line.length + 1 + word.length > columns) {
      lines.push(line)
      line = ' '.repeat(indent) + word
    } else line = line === '' ? word : `${line} ${word}`
  }
  return [...lines, line].join('\n')
}

/** A line of a history, with its time in seconds. */
export function formatLogLine(atMs: number, line: string): string {
  const time = (atMs / 1_000).toFixed(3)
  // As a word: what stands in front of it would be lost at a break.
  return wrapped(`${time.padStart(8, '\u00a0')} ${line.replaceAll('\n', ' ')}`, 9).replaceAll('\u00a0', ' ')
}

export const formatCount = (value: number): string => Math.round(value).toLocaleString('en-US')
