xa start 'jh926uaizzya_n_1sky3ivty7g9_fso9m3_1','orders';
INSERT INTO `headrace_branch` VALUES ('jh926uaizzya_n_1sky3ivty7g9_fso9m3_1','orders',1,12,'2026-12-30 02:21:40.653');
INSERT INTO `orders` VALUES (11,'decided','default');
xa end 'jh926uaizzya_n_1sky3ivty7g9_fso9m3_1','orders';
xa prepare 'jh926uaizzya_n_1sky3ivty7g9_fso9m3_1','orders';
