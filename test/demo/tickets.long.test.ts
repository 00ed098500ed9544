/** Runs the shell commands in the README of the ticket shop example, against the example's own services. */
import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, it, onTestFinished } from 'vitest'
import { get, main, spawnHeadrace, startNode } from '../cli/headrace.ts'
import { root } from '../structure/tree.ts'
import { temporaryFolder } from '../support/apps.ts'
import { repeatCount } from '../support/tiers.ts'

const example = join(root, 'examples/tickets')
const buyers = repeatCount({ some: 300, all: 400 })
const readme = readFileSync(join(example, 'README.md'), 'utf8').replace(/\b200([01])\b/g, (_, more) => String(buyers + Number(more)))
const blocks = [...readme.matchAll(/^```\n(.*?)^```/gms)].map(([, block]) => block)
const [smallSale = '', largeSale = '', results = ''] = blocks.slice(-3)

it('ends a hold, and charges and refunds each buyer once, although the services fail and the node is killed', async () => {
  const services = spawnHeadrace(['run', join(example, 'services.ts')], { environment: { SERVICES_PORT: '0' } })
  onTestFinished(async () => {
    services.child.kill()
    await services.ended
  })
  const servicesUrl = (await services.line(/listen on/)).replace(/^.* /, '')
  const dataDir = join(temporaryFolder(), 'data')
  const start = () => startNode(join(example, 'app.ts'), dataDir, [], { environment: { SERVICES_URL: servicesUrl } })
  let node = await start()
  onTestFinished(async () => void (await node.stop()))

  const shell = async (block: string): Promise<string> => {
    const script = [`url=${node.url} services=${servicesUrl}`, ...(smallSale.match(/^\w+\(\) .*/gm) ?? []), block.replace(/^url=.*/, '')]
      .join('\n')
      .replace('scheduled ls', 'scheduled ls --url $url')
      .replaceAll('npx headrace', `'${process.execPath}' '${main}'`)
    return (await promisify(execFile)('sh', ['-ec', script], { cwd: root })).stdout
  }

  expect(await shell(smallSale)).toContain('ticket.expire')
  await shell(largeSale)
  await node.stop('SIGKILL')
  node = await start()

  await services.line(/^mail to ann: Here is your ticket for jazz/)
  await services.line(/^mail to cy: A ticket for jazz is now held for you/)
  const sales = async () => (await fetch(`${node.url}/queries/event.sales?event=rock`, { headers: { 'x-forwarded-user': 'olga' } })).json()
  await expect.poll(sales, { interval: 200 }).toEqual({ refunded: buyers })
  const printed = await shell(results)
  for (const [, shown] of results.matchAll(/^# ([^…\n]+)/gm)) expect(printed).toContain(shown)
  expect((await get(servicesUrl)).body['failures']).toBeGreaterThan(buyers / 2)
  expect((await get(`${node.url}/admin/dead-letters`)).body).toMatchObject({ deadLetters: [] })
})
