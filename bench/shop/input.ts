/** The input of an order. Headrace and the baselines validate it with the same schema. */
import { z } from 'zod'

export const orderInput = z.object({ sku: z.string(), buyer: z.string(), quantity: z.int().min(1) })

export type OrderInput = z.infer<typeof orderInput>
