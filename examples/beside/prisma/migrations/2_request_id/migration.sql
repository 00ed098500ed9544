-- AlterTable
ALTER TABLE "Order" ADD COLUMN     "requestId" TEXT;

-- CreateIndex
CREATE UNIQUE INDEX "Order_customerId_requestId_key" ON "Order"("customerId", "requestId");
