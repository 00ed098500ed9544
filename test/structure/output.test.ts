import { describe, expect, test } from 'vitest'
import { sources } from './tree.ts'

const filesWith = (pattern: RegExp): string[] =>
  sources()
    .flatMap(({ name, text }) => (pattern.test(text) ? [name] : []))
    .sort()

describe('text of others', () => {
  test('reaches the terminal only through files that escape it', () => {
    expect(filesWith(/\b(?:stdout|stderr)\.write\(|^\s*console\.\w+\(/m)).toEqual([
      // It only clears the screen.
      'src/cli/queue/list.ts',
      'src/cli/shell/progress.ts',
      'src/cli/shell/terminal.ts',
      'src/process/uncaught-errors.ts',
    ])
  })

  test('is escaped in warnings of the process', () => {
    // That warning is an error of ours as an object, which quotes nobody.
    expect(filesWith(/\bemitWarning\((?!.*\bescapeForDisplay\()/)).toEqual(['src/connections/scoped-client.ts'])
  })
})
