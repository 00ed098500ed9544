/** Formats text for a terminal that is 80 columns wide. */
const columns = 80

/** Wraps the text at spaces. Every line after the first is indented by `indent` spaces. */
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

/** Formats one line of the simulation's log, prefixed with its time in seconds. */
export function formatLogLine(atMs: number, line: string): string {
  const time = (atMs / 1_000).toFixed(3)
  // Pad the time with non-breaking spaces, because `wrapped` would drop ordinary leading spaces.
  return wrapped(`${time.padStart(8, '\u00a0')} ${line.replaceAll('\n', ' ')}`, 9).replaceAll('\u00a0', ' ')
}

export const formatCount = (value: number): string => Math.round(value).toLocaleString('en-US')
