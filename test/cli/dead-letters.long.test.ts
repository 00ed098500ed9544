/** Tests access to dead letters in a data directory without a running node, and on a node that requires an admin token. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { breakingApp, listDeadLetters } from './breaking-app.ts'
import { headrace, onlyDocument, post, startNode, temporaryFolder } from './headrace.ts'

const folder = temporaryFolder()
const file = join(folder.path, 'app.ts')
beforeAll(() => writeFileSync(file, breakingApp))
afterAll(() => folder.drop())

describe('headrace dlq', () => {
  it('reads a data directory while no node is running on it', async () => {
    const other = join(folder.path, 'other')
    const stopped = await startNode(file, other, [], { environment: { SWITCH: join(folder.path, 'never') } })
    await post(stopped.url, 'log.write', 'bad-1', { key: 'a', poison: true })
    await stopped.stop()
    const [deadLetter] = await listDeadLetters('--data', other)
    expect(deadLetter).toMatchObject({ id: 'bad-1', key: 'a', input: { key: 'a', poison: true } })
    expect((await headrace(['dlq', 'show', String(deadLetter?.position), '--data', other])).stdout).toContain('no such luck')
    expect((await headrace(['dlq', 'show', '1000', '--data', other])).code).toBe(1)
    expect(onlyDocument(await headrace(['outcomes', 'get', 'log.write', 'bad-1', '--data', other, '--json']))).toMatchObject({
      status: 'failed',
      id: 'bad-1',
    })
    expect((await headrace(['outcomes', 'get', 'log.write', 'bad-2', '--data', other])).code).toBe(1)
    expect((await headrace(['dlq', 'ls', '--data', folder.path])).code).toBe(2)
  })
})

describe('the admin routes', () => {
  it('are accessible from the command line only with the admin token', async () => {
    const token = 'another-token-of-some-length'
    const guarded = await startNode(file, join(folder.path, 'guarded'), ['--admin-token', token], {
      environment: { SWITCH: join(folder.path, 'never') },
    })
    expect((await headrace(['dlq', 'ls', '--url', guarded.url])).code).toBe(1)
    expect((await headrace(['dlq', 'ls', '--url', guarded.url, '--admin-token', token])).code).toBe(0)
    expect((await headrace(['dlq', 'ls', '--url', guarded.url], { environment: { HEADRACE_ADMIN_TOKEN: token } })).code).toBe(0)
    await guarded.stop()
  })
})
