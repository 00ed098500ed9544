import { describe, expect, test } from 'vitest'
import { refusingAddress } from '../../../../test/support/refusing-address.ts'
import { logFromUrl } from '../../engines/open-engine.ts'
import { rocketmqUrl } from '../../../connections/rocketmq/url.ts'
import { rocketmqLog } from './engine.ts'

const url = `rocketmq://${refusingAddress}`

describe('rocketmqLog', () => {
  test('reads the proxy addresses, credentials and TLS mode from the URL', () => {
    expect(rocketmqUrl('rocketmq://key:s%40%3F:t@one,[::1]:9/?sslmode=require\n', [])).toMatchObject({
      proxies: [
        { host: 'one', port: 8081 },
        { host: '::1', port: 9 },
      ],
      login: { accessKey: 'key', secret: 's@?:t' },
      tls: { check: 'name' },
    })
  })

  test('takes the command topics from the options, else from the URL, else from the app name', async () => {
    expect(rocketmqLog({ url: `${url}?topics=a`, topics: ['b'] }).commandTopics('shop')).toEqual(['b'])
    expect((await logFromUrl(`${url}?topics=a.b,c`))?.commandTopics('shop')).toEqual(['a.b', 'c'])
    expect(rocketmqLog({ url }).commandTopics('shop')).toEqual(['shop.commands'])
  })

  test.each([
    [{ url: undefined }, /must have the form rocketmq:/],
    [{ url: 'rocketmq://key:hunter2@one;two' }, /host:port/],
    [{ url: 'rocketmq://key:hunter2@one:70000' }, /host:port/],
    [{ url: 'rocketmq://key:hunter2@one/topic' }, /no path/],
    [{ url: 'rocketmq://hunter2@one' }, /both an access key and its secret/],
    [{ url: 'rocketmq://key:a?hunter2@one' }, /write %3F/],
    [{ url: 'rocketmq://key:hunter2%@one' }, /write %25/],
    [{ url: 'rocketmq://k%0Ay:hunter2@one' }, /access key with/],
    [{ url: `${url}?sslEnabled=true` }, /sslEnabled/],
    [{ url: `${url}?invisibleMs=soon` }, /invisibleMs/],
    [{ url, timeoutMs: 1 }, /timeoutMs/],
    [{ url, topics: [] }, /must be a list/],
    [{ url, topics: ['a.b', 'a_b'] }, /twice/],
    [{ url, topics: ['a b'] }, /topics of rocketmqLog has a name/],
    [{ url, group: '' }, /group of rocketmqLog has a name/],
    [{ url, grup: 'a' }, /group/],
  ])('refuses %j without revealing the secret', (options, message) => {
    expect(() => rocketmqLog(options)).toThrow(message)
    expect(() => rocketmqLog(options)).not.toThrow(/hunter2/)
  })

  test('names the unreachable address in its error, and refuses calls after close()', async () => {
    const log = rocketmqLog({ url })
    await expect(log.writer({ app: 'shop', topic: 'a' })).rejects.toMatchObject({
      code: 'engine-unavailable',
      message: expect.stringContaining(`RocketMQ at ${refusingAddress} cannot be reached: connect ECONNREFUSED`),
    })
    await log.close()
    await expect(log.reader({ app: 'shop', positions: new Map() })).rejects.toMatchObject({ code: 'queue-closed' })
  })
})
