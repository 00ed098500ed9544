/** The input schemas of the benchmark's commands. Headrace and the hand-written server in pool.ts validate inputs with the same schemas. */
import { z } from 'zod'

export const orderInput = z.object({ sku: z.string(), buyer: z.string(), quantity: z.int().min(1) })

export const newOrderInput = z.object({
  warehouse: z.int(),
  district: z.int().min(1).max(10),
  customer: z.int(),
  lines: z
    .array(z.object({ item: z.int(), quantity: z.int().min(1).max(10) }))
    .min(1)
    .max(15),
})

export const paymentInput = z.object({
  warehouse: z.int(),
  district: z.int().min(1).max(10),
  /** The customer's number or last name. */
  customer: z.union([z.int(), z.string()]),
  cents: z.int().positive(),
})
