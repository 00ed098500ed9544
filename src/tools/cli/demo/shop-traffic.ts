/**
 * Keeps the app busy after the verdict, so that the console has something to show. Shoppers send a light stream of
 * orders. A SKU that is sold out and a wallet that is empty are refilled, so some orders are always rejected.
 *
 * The stream never touches the wallets of the sale or the SKU of the curl examples, so those examples stay predictable.
 */
import { randomUUID } from 'node:crypto'
import { setMaxListeners } from 'node:events'
import { pause } from '../../../std/async/backoff.ts'
import { createRandom } from '../../../std/random.ts'
import { singleSender } from '../load/request-senders.ts'
import type { JobResponse } from '../load/response.ts'
import { createTransport, type Transport } from '../load/transport.ts'
import type { SalePlan } from './sale-data-generator.ts'

/** The stream ends after this time, so that a forgotten demo does not fill the disk. */
const streamMsMax = 3_600_000
const ordersPerSecond = 36
const connections = 8
const shoppers = 50
const skusMax = 20
const refillUnits = 500
const refillCents = 500_000
/** The chance that a rejection causes a refill. A SKU therefore stays sold out for about ten orders. */
const refillChance = 0.1
const requestTimeoutMs = 10_000

export class ShopTraffic {
  readonly #transport: Transport
  readonly #items: SalePlan['items']
  readonly #seed: number
  readonly #signal: AbortSignal

  /** `signal` ends all requests. */
  constructor(urls: readonly string[], plan: SalePlan, signal: AbortSignal) {
    this.#transport = createTransport({ urls, connections, requestTimeoutMs })
    this.#items = plan.items.slice(0, skusMax)
    this.#seed = plan.seed
    this.#signal = signal
    setMaxListeners(0, signal)
  }

  /**
   * Makes two follow-ups and a dead letter with the commands of `examples/flash-sale/shop.ts`. The dead letter is a
   * delivery of an unknown SKU. The SKU is created afterwards, so a redrive succeeds. Resolves with false if the
   * delivery did not become a dead letter.
   */
  async orderDeliveries(): Promise<boolean> {
    for (const minutes of [5, 90]) await this.#send('stock.reorder', { sku: this.#items[0]?.sku, units: refillUnits, minutes })
    const delivery = await this.#send('stock.deliver', { sku: 'raincoat', units: 40 })
    await this.#send('stock.put', { sku: 'raincoat', price: 8_900, remaining: 0 })
    return delivery?.kind === 'failed'
  }

  async stream(): Promise<void> {
    const random = createRandom(this.#seed).fork('shoppers')
    const startedAt = performance.now()
    const putStock = ({ sku, price }: SalePlan['items'][number]) =>
      this.#send('stock.put', { sku, price, remaining: random.between(refillUnits / 2, refillUnits) })
    const putWallet = (buyer: string) => this.#send('wallet.put', { buyer, balance: random.between(refillCents / 10, refillCents) })
    const buyers = Array.from({ length: shoppers }, (_, index) => `shopper-${index + 1}`)
    await Promise.all([...this.#items.map(putStock), ...buyers.map(putWallet)])

    const shop = async (): Promise<void> => {
      while (!this.#signal.aborted && performance.now() - startedAt < streamMsMax) {
        await pause(((0.5 + random.next()) * connections * 1_000) / rateAt(performance.now() - startedAt), this.#signal)
        const item = this.#items[random.zipf(this.#items.length)] as SalePlan['items'][number]
        const buyer = random.pick(buyers)
        const response = await this.#send('order.buy', { sku: item.sku, buyer, quantity: random.between(1, 3) })
        if (response?.code === 'sold-out' && random.chance(refillChance)) await putStock(item)
        if (response?.code === 'insufficient-funds') await putWallet(buyer)
      }
    }
    await Promise.all(Array.from({ length: connections }, shop))
  }

  /** Aborts the requests in flight. */
  close(): Promise<void> {
    return this.#transport.close()
  }

  /** Resolves with null if the signal has aborted. */
  async #send(command: string, input: object): Promise<JobResponse | null> {
    let result: JobResponse | null = null
    if (this.#signal.aborted) return result
    const id = `${command.split('.')[0]}-${randomUUID().slice(-12)}`
    await singleSender(this.#transport, { command }).send(
      [{ kind: 'command', index: 0, id, input: JSON.stringify(input), dueAt: 0, repeat: false }],
      { timeoutMs: requestTimeoutMs, signal: this.#signal, onResponse: (response) => (result = response), onRetry: () => {} },
    )
    return result
  }
}

/** Returns the orders per second. Two slow waves vary the rate by up to a third. */
function rateAt(elapsedMs: number): number {
  return ordersPerSecond * (1 + 0.22 * Math.sin(elapsedMs / 15_000) + 0.11 * Math.sin(elapsedMs / 4_000))
}
