import { spawnSync } from 'node:child_process'
import { expect, test } from 'vitest'

function ended(code: string): unknown {
  const program = `import { showCrashes } from '${new URL('../../dist/process/uncaught-errors.js', import.meta.url)}'; showCrashes(); ${code}`
  return spawnSync(process.execPath, ['--input-type=module', '-e', program], { encoding: 'utf8', timeout: 30_000 })
}

test("an unhandled rejection is printed escaped, and the app's uncaughtExceptionMonitor is notified", () => {
  const crashed = ended(`process.on('uncaughtExceptionMonitor', () => console.log('heard')); Promise.reject(new Error('a\\nb\\x1b'))`)
  expect(crashed).toMatchObject({ status: 1, stdout: 'heard\n', stderr: expect.stringMatching(/^Uncaught Error: a\n {2}\| b\\u001b\n/) })
})

test('an app that handles uncaught errors sees no other listener, and keeps running', () => {
  const handler = `process.on('uncaughtException', () => console.log(process.listenerCount('uncaughtException')))`
  expect(ended(`${handler}; setTimeout(() => { throw 1 })`)).toMatchObject({ status: 0, stdout: '1\n', stderr: '' })
})
