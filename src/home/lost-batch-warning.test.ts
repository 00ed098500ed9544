import { execFileSync } from 'node:child_process'
import { expect, test } from 'vitest'

// Each case runs in a child process, because other tests may have listeners in this process.
test.each([
  ['nobody', '', 'HEADRACE_LOST_BATCHES gone'],
  ['a log', "(await import('node:diagnostics_channel')).subscribe('headrace:notice', ({ level }) => console.log(level))", 'error'],
])('reports lost batches once when %s listens', (_, listen, expected) => {
  const program = `const { reportLostBatches } = await import('${new URL('../../dist/home/lost-batch-warning.js', import.meta.url)}');
    process.on('warning', ({ code, message }) => console.log(code, message));
    ${listen};
    reportLostBatches('shop', 'gone', {})`
  expect(execFileSync(process.execPath, ['--no-warnings', '--input-type=module', '-e', program], { encoding: 'utf8' })).toBe(
    `${expected}\n`,
  )
})
