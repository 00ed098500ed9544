/**
 * Buys tickets for many buyers at once.
 *
 *   npx headrace run examples/tickets/crowd.ts URL EVENT BUYERS
 */
const [url, event, count] = process.argv.slice(2)
if (count === undefined) throw new Error('Pass the URL of the app, an event and a number of buyers.')

async function send(buyer: string, command: string, input: object): Promise<void> {
  const headers = { 'content-type': 'application/json', 'idempotency-key': `${event}:${command}`, 'x-forwarded-user': buyer }
  const response = await fetch(`${url}/commands/${command}`, { method: 'POST', headers, body: JSON.stringify(input) })
  const body = await response.text()
  if (!response.ok) throw new Error(`${command} responded with ${response.status}: ${body}`)
}

const buyers = Array.from({ length: Number(count) }, (_, n) => `fan${n}`)
await Promise.all(
  Array.from({ length: 50 }, async () => {
    for (let buyer = buyers.pop(); buyer !== undefined; buyer = buyers.pop()) {
      await send(buyer, 'ticket.hold', { event })
      await send(buyer, 'ticket.pay', { event, card: 'visa' })
    }
  }),
)
console.log(`${count} buyers have sent their payments.`)
