/** Tests what an operator does with follow-ups, against a real node. */
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect, test } from 'vitest'
import type { DeadLetterDocument } from '../../src/operate/dead-letters/inspect.ts'
import type { FollowUpDocument } from '../../src/edge/routes/follow-up-routes.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { get, headrace, onlyDocument, post, startNode } from './headrace.ts'

const app = fileURLToPath(new URL('scheduled-app.mjs', import.meta.url))
const polling = { timeout: 30_000 }

async function startTickets(folder: string, data = 'data') {
  const downFile = join(folder, 'down')
  const node = await startNode(app, join(folder, data), [], { environment: { SERVICE_DOWN: downFile } })
  afterTest(() => node.stop('SIGKILL'))
  return {
    node,
    downFile,
    run: (...args: string[]) => headrace([...args, '--url', node.url]),
    send: (id: string, command: string, options = {}) => post(node.url, 'seat.hold', id, { command, ...options }),
    followUps: async () => (await get(`${node.url}/admin/follow-ups`)).body['followUps'] as FollowUpDocument[],
    deadLetters: async () => (await get(`${node.url}/admin/dead-letters`)).body['deadLetters'] as DeadLetterDocument[],
    metrics: async () => (await fetch(`${node.url}/metrics`)).text(),
  }
}

test('lists, shows and cancels follow-ups, and prints their names as plain text', async () => {
  const { run, send, followUps } = await startTickets(temporaryFolder())
  const odd = 'a&b\n\u001b[31m'
  for (const [index, name] of ['4', odd, 'last'].entries()) await send(`id-${index}`, 'hold.expire', { name, afterMs: 3_600_000 })
  const [first, second, third] = (await followUps()).map(({ number }) => String(number)) as [string, string, string]
  expect(second).toBe('4')

  const { stdout } = await run('scheduled', 'ls', '--limit', '2')
  expect(stdout).toMatch(/^ {2}sweep +hold\.expire +in .* 0 3 29 2 \* \(Europe\/Berlin\)$/m)
  expect(stdout).toMatch(/^ +4 +hold\.expire +waiting +in .* a&b\\n\\u001b\[31m$/m)
  expect(stdout).toContain('3 follow-ups are stored. Showing 2. Continue with --after 4.')
  expect(stdout.split('\n').filter((line) => line.length > 80)).toEqual([])
  const lines = (await run('scheduled', 'ls', '--after', second, '--json')).stdout.trimEnd().split('\n')
  expect(lines.map((line) => JSON.parse(line) as unknown)).toMatchObject([{ name: 'last' }, { total: 3, more: false, schedules: [{}] }])
  expect((await run('scheduled', 'show', '--name', odd)).stdout).toMatch(/cause +seat\.hold at position 3\n +cause id +id-1\n/)

  expect(await run('scheduled', 'cancel', third, 'last')).toMatchObject({
    code: 2,
    stderr: expect.stringContaining('--name last') as string,
  })
  expect(onlyDocument(await run('scheduled', 'cancel', '--name', '4', '--json'))).toMatchObject({ number: Number(first), done: 'cancel' })
  expect(await run('scheduled', 'cancel', first, third)).toMatchObject({
    code: 1,
    stdout: expect.stringMatching(/^No follow-up with the number 2 .*\n6 {2}hold\.expire cancelled\n$/) as string,
  })
  expect(await followUps()).toMatchObject([{ name: odd }])
})

test('a dead follow-up names its cause, and says whether a redrive calls the service', async () => {
  const { node, downFile, run, send, followUps, deadLetters, metrics } = await startTickets(temporaryFolder())
  await send('printed', 'seat.print')
  await expect.poll(deadLetters, polling).toHaveLength(1)
  writeFileSync(downFile, '')
  const { body } = await send('charged', 'payment.charge')
  await expect.poll(deadLetters, polling).toHaveLength(2)
  const [print, charge] = (await deadLetters()) as [DeadLetterDocument, DeadLetterDocument]

  expect(print.followUp).toMatchObject({ cause: { command: 'seat.hold', id: 'printed' }, performed: { receipt: print.id } })
  expect((await run('dlq', 'show', String(print.position))).stdout).toMatch(/does not call perform again[\s\S]*result of perform/)
  const { stdout } = await run('dlq', 'show', String(charge.position))
  expect(stdout).toMatch(new RegExp(`cause +seat.hold at position ${String(body['position'])}\n +cause id +charged\n`))
  expect(stdout).toContain('starts the follow-up again')
  expect(stdout).toMatch(new RegExp(`\\bkey +${charge.key}\n`))
  expect(charge.key).not.toContain('follow-up')
  await node.line(/A call of perform of 'payment.charge' failed: the service is down/)

  rmSync(downFile)
  expect(await run('dlq', 'redrive', String(charge.position))).toMatchObject({ code: 0 })
  await expect.poll(followUps, polling).toEqual([])
  const text = await metrics()
  for (const outcome of ['ok', 'perform-failed'])
    expect(text).toContain(`headrace_perform_calls_total{command="payment.charge",outcome="${outcome}"} 1\n`)
  expect(text).toContain('headrace_perform_duration_seconds_count{command="payment.charge"} 2\n')
})

test('a restored app reports that perform is paused, and calls perform once an operator allows it', async () => {
  const folder = temporaryFolder()
  const original = await startTickets(folder)
  await original.send('timer', 'hold.expire', { afterMs: 3_600_000 })
  expect(await headrace(['backup', join(folder, 'backup'), '--data', join(folder, 'data')])).toMatchObject({ code: 0 })
  await original.node.stop()
  const restored = await headrace(['restore', join(folder, 'backup'), '--data', join(folder, 'copy')])
  expect(restored.stdout).toMatch(/1 follow-up\. .*paused\.\n.*headrace scheduled allow-perform\n/)

  const { node, run, send, followUps, metrics } = await startTickets(folder, 'copy')
  const checks = async () => JSON.stringify((await get(`${node.url}/admin/doctor`)).body)
  await send('pay', 'payment.charge')
  expect((await run('scheduled', 'ls')).stdout).toMatch(/payment\.charge +waiting[\s\S]*perform is paused/)
  expect(await checks()).toContain('perform-paused')
  expect(await metrics()).toContain('headrace_perform_paused 1\n')

  expect(await run('scheduled', 'allow-perform')).toMatchObject({ code: 0 })
  await expect.poll(followUps, polling).toMatchObject([{ command: 'hold.expire' }])
  expect(await checks()).not.toContain('perform-paused')
})

test('finds the failing calls of a key, and retries or gives up one call or all calls of a command', async () => {
  const { downFile, run, send, followUps, deadLetters } = await startTickets(temporaryFolder())
  const attempts = async () => (await followUps()).map((followUp) => followUp.attempts)
  writeFileSync(downFile, '')
  for (const id of ['a', 'b', 'c']) await send(id, 'mail.send')
  await send('later', 'mail.send', { afterMs: 3_600_000 })
  await expect.poll(attempts, polling).toEqual([1, 1, 1, 0])
  const [first, , , later] = (await followUps()).map(({ number }) => String(number)) as [string, string, string, string]

  expect((await run('scheduled', 'ls', '--key', 'A17')).stdout).toMatch(/^ +2 +mail\.send +failed 1× +in .* A17 +–$/m)
  expect((await run('scheduled', 'ls', '--key', 'A1')).stdout).toBe('No follow-up matches. 4 follow-ups are stored.\n')
  expect((await run('scheduled', 'show', first)).stdout).toMatch(/^ +key +A17$/m)
  for (const args of [[], ['--all'], ['--command', 'mail.send'], [first, '--all', '--command', 'mail.send']])
    expect(await run('scheduled', 'give-up', ...args)).toMatchObject({ code: 2 })

  expect(await run('scheduled', 'retry', later, first)).toMatchObject({
    code: 1,
    stdout: expect.stringMatching(/^The follow-up \d+ has no failed call.*\n2 {2}mail\.send is due now\n$/) as string,
  })
  await expect.poll(attempts, polling).toEqual([2, 1, 1, 0])
  expect((await run('scheduled', 'retry', '--all', '--command', 'mail.send')).stdout).toContain("Retrying 3 calls of 'mail.send'.")
  await expect.poll(attempts, polling).toEqual([3, 2, 2, 0])
  expect((await run('scheduled', 'give-up', '--all', '--command', 'hold.expire')).stdout).toBe("No call of 'hold.expire' is failing.\n")
  expect((await run('scheduled', 'give-up', '--all', '--command', 'mail.send')).stdout).toContain("Gave up 3 calls of 'mail.send'.")
  await expect.poll(deadLetters, polling).toHaveLength(3)
})
