import { Registry } from 'prom-client'
import { expect, onTestFinished, test } from 'vitest'
import type { OwnerHealthMetrics, HealthMetrics } from '../../link/health-contract.ts'
import { createHealthGauges } from './health-metrics.ts'

function scraper(): (health: HealthMetrics | null) => Promise<string[]> {
  const registry = new Registry()
  const { update, close } = createHealthGauges(registry, 'shop')
  onTestFinished(close)
  return async (health) => {
    update(health)
    return (await registry.metrics()).split('\n').filter((line) => line.startsWith('headrace_'))
  }
}

const owning = (more: Partial<OwnerHealthMetrics>): HealthMetrics => ({
  hasOwner: true,
  troubles: [],
  shared: null,
  owner: {
    batchMs: 0,
    commitMs: 0,
    held: [],
    unparkedMs: 0,
    refusedPerSecond: 0,
    limitedPerSecond: 0,
    greediest: [],
    room: { size: 0, oldestMs: 0 },
    limits: [],
    followUps: { stored: 0, due: 0, lateMs: 0, performing: [], isPerformPaused: false },
    ...more,
  },
})

test('a tenant is reported only while commands are refused, with its name truncated and escaped', async () => {
  const scrape = scraper()
  const topTenants = [{ tenant: `\u001b"${'x'.repeat(500)}`, takenPerSecond: 9, refusedPerSecond: 4 }]
  const ofTenants = (lines: string[]) => lines.filter((line) => line.includes('tenant='))

  expect(ofTenants(await scrape(owning({ greediest: topTenants, refusedPerSecond: 4 })))).toContain(
    `headrace_tenant_commands_per_second{tenant="\\\\u001b\\"${'x'.repeat(98)}",answer="refused"} 4`,
  )
  expect(ofTenants(await scrape(owning({ greediest: topTenants, limitedPerSecond: 4 })))).toHaveLength(2)
  expect(ofTenants(await scrape(owning({ greediest: topTenants })))).toEqual([])
})

test('limits are reported by an owner, and never by a standby', async () => {
  const scrape = scraper()
  const ofLimits = async (health: HealthMetrics) => (await scrape(health)).filter((line) => line.startsWith('headrace_limit_'))

  expect(await ofLimits(owning({ limits: [{ limit: 'disk', share: 0.5, reachedInMs: 7_000, isNear: true }] }))).toEqual([
    'headrace_limit_used_ratio{limit="disk"} 0.5',
    'headrace_limit_reached_in_seconds{limit="disk"} 7',
    'headrace_limit_near{limit="disk"} 1',
  ])
  expect(await ofLimits({ ...owning({}), owner: null })).toEqual([])
  expect(await ofLimits(owning({}))).toEqual([])
})

test('a node that is no longer the owner reports no batch ages, and a stopped app reports nothing', async () => {
  const scrape = scraper()

  expect(await scrape(owning({ batchMs: 1_500 }))).toContain('headrace_batch_age_seconds 1.5')
  expect((await scrape({ ...owning({}), owner: null })).join()).not.toContain('_age_')
  expect(await scrape(null)).toEqual([])
})

test('follow-ups are reported by an owner, and never by a standby', async () => {
  const scrape = scraper()
  const ofFollowUps = async (health: HealthMetrics) => (await scrape(health)).filter((line) => /follow_up|perform/.test(line))
  const followUps = { stored: 9, due: 4, lateMs: 1_500, performing: [{ command: 'charge', calls: 2 }], isPerformPaused: false }

  expect(await ofFollowUps(owning({ followUps }))).toEqual([
    'headrace_stored_follow_ups 9',
    'headrace_due_follow_ups 4',
    'headrace_follow_up_late_seconds 1.5',
    'headrace_perform_running_calls{command="charge"} 2',
    'headrace_perform_paused 0',
  ])
  expect(await ofFollowUps({ ...owning({}), owner: null })).toEqual([])
})
