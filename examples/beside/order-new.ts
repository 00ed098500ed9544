/** POST /orders after the move: the route sends a command, and answers as it did before. */
import { HeadraceError } from 'headrace'
import app, { placeOrder } from './app.js'

export async function orderByHeadrace(customerId: string, requestId: string, item: { productId: string; quantity: number }) {
  try {
    const options = { id: requestId, tenant: customerId, signal: AbortSignal.timeout(10_000) }
    const outcome = await app.submit(placeOrder, { ...item, customerId }, options)
    if (outcome.status === 'committed') return { status: 201, body: { orderId: outcome.result.orderId } }
    if (outcome.status === 'rejected') return { status: 409, body: { error: outcome.code } }
    return { status: 500, body: { error: 'failed' } } // a dead letter
  } catch (error) {
    if (!HeadraceError.is(error)) throw error
    return { status: error.retryable ? 503 : error.status, body: { error: error.code } }
  }
}
