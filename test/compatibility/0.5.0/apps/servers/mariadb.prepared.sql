xa start 'j26h7aqq3e5s_n_26fl2bpho3oz_fso9m3_1','orders';
INSERT INTO `headrace_branch` VALUES ('j26h7aqq3e5s_n_26fl2bpho3oz_fso9m3_1','orders',1,11,'2027-01-10 01:39:24.214');
INSERT INTO `orders` VALUES (11,'decided','default');
xa end 'j26h7aqq3e5s_n_26fl2bpho3oz_fso9m3_1','orders';
xa prepare 'j26h7aqq3e5s_n_26fl2bpho3oz_fso9m3_1','orders';
