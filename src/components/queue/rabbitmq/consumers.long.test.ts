/** Runs the conformance suites for consumers, message statuses and the outbox against a real RabbitMQ broker. */
import { afterAll, beforeAll, describe, it } from 'vitest'
import { newVirtualHost } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { consumerConformance } from '../../../../test/support/queue/consumer-conformance.ts'
import { statusConformance } from '../../../../test/support/queue/status-conformance.ts'
import { outboxConformance } from '../../../../test/support/queue/outbox-conformance.ts'
import { rabbitmqHarness } from '../../../../test/support/queue/rabbitmq/harness.ts'

const missing = serverMissing('rabbitmq')

describe.skipIf(missing !== null)(`RabbitMQ${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  const harness = rabbitmqHarness(() => url)

  beforeAll(async () => {
    url = await newVirtualHost()
  })
  afterAll(() => harness.close())

  consumerConformance({ describe, it }, 'RabbitMQ', harness)
  statusConformance({ describe, it }, 'RabbitMQ', harness)
  outboxConformance({ describe, it }, 'RabbitMQ', harness)
})
