import { describe, expect, test } from 'vitest'
import { sources } from './tree.ts'

const filesWith = (pattern: RegExp): string[] =>
  sources()
    .flatMap(({ name, text }) => (pattern.test(text) ? [name] : []))
    .sort()

describe('text of others', () => {
  test('reaches the terminal only through files that escape it', () => {
    expect(filesWith(/\b(?:stdout|stderr)\.write\(|^\s*console\.\w+\(/m)).toEqual([
      'src/cli/progress.ts',
      // It only clears the screen.
      'src/cli/queues/list.ts',
      'src/cli/terminal.ts',
      'src/node/crash.ts',
    ])
  })

  test('is escaped in warnings of the process', () => {
    // That warning is an error of ours as an object, which quotes nobody.
    expect(filesWith(/\bemitWarning\((?!.*\bshown\()/)).toEqual(['src/connections/lend.ts'])
  })
})
